package client

import (
	"context"
	"sync"
	"time"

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

// AwaitSaved returns when the changes that Abandon has given up are saved.
func (t *Tree) AwaitSaved(v ids.Volume) {
	if c := t.at(v.Root()); c != nil {
		c.sess.AwaitRecovery()
	}
}

// FlushOrSave flushes the pending changes after an unmount. It saves those for unum lost that take longer than limit.
func (t *Tree) FlushOrSave(limit time.Duration) {
	abandon := sync.OnceFunc(func() {
		for _, v := range t.Volumes() {
			t.Abandon(v, "the file system was unmounted before the changes could be flushed")
		}
		for _, v := range t.Volumes() {
			t.AwaitSaved(v)
		}
	})
	late := time.AfterFunc(limit, abandon) // a flush that has begun ignores its context
	ctx, cancel := context.WithTimeout(context.Background(), limit)
	defer cancel()
	if err := t.Settle(ctx); !late.Stop() || err != nil {
		abandon()
	}
}
