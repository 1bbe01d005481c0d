package client

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
)

// unexpiring is a real mount that cannot expire names, as on Linux 6.1.
type unexpiring struct{ Kernel }

func (unexpiring) TimesOutNames() bool   { return true }
func (unexpiring) ExpiresNames() bool    { return false }
func (unexpiring) ExpiresAbsences() bool { return false }
func (k unexpiring) ExpireName(dir ids.Inode, _ string) error {
	return k.Kernel.ExpireName(dir, "no such name")
}

// Such a kernel repeats a stat without requests, and yet never shows a name that has changed.
func TestBriefNames(t *testing.T) {
	t.Parallel()
	for _, how := range []string{"another node", "in process", "delayed reply"} {
		t.Run(how, func(t *testing.T) {
			t.Parallel()
			w := newWorld(t)
			c, b := w.client(1), w.client(2)
			d, _ := w.many(c, "d", 1)
			w.ok(c.flusher.settle(w.ctx, who))
			a := w.mount(c)
			a.SetKernel(unexpiring{a.mount})
			path := filepath.Join(a.dir, "d", "f000")
			w.until(func() bool {
				_, err := os.Lstat(path)
				w.ok(err)
				before, _, _ := a.mount.Traffic()
				_, err = os.Lstat(path)
				after, _, _ := a.mount.Traffic()
				return err == nil && after == before
			})
			rename := func() error { return b.Rename(w.ctx, who, d, "f000", d, "g", 0) }
			switch how {
			case "in process":
				rename = func() error { return c.Rename(w.ctx, inProcess, d, "f000", d, "g", 0) }
			case "delayed reply": // the recall does not know of the name, as if the reply came after it
				in := c.inodes.get(d)
				in.mu.Lock()
				in.unpromise()
				in.mu.Unlock()
			}
			w.ok(rename())
			if how == "delayed reply" {
				c.kernel.barIfUncovered(c.inodes.get(d), clock.Now().Add(-overlap))
			}
			if _, err := os.Lstat(path); !os.IsNotExist(err) {
				t.Errorf("stat of the old name: %v", err)
			}
		})
	}
}
