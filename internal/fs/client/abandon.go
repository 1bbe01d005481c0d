package client

import (
	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
)

// Abandon gives up this node's session with a volume whose log is about to lose its end. Caches
// and open files may rest on entries that will not exist, and their inode numbers may be given
// out again, so all open files give EIO from now on.
func (t *Tree) Abandon(v ids.Volume, why string) {
	c := t.at(v.Root())
	if c == nil {
		return
	}
	c.cfg.authors.Doubt(clock.Now())
	c.sess.Lose(c.sess.Epoch(), why)
	open := map[*inode]bool{}
	for _, h := range c.handles.all() {
		open[h.in] = true
	}
	c.handles.fail(open)
}
