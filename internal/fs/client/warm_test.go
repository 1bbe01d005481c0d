package client

import (
	"fmt"
	"slices"
	"testing"

	"github.com/unum-os/unum/internal/base/ids"
)

// blockedListing is a kernel whose listings wait, as for a directory lock.
type blockedListing struct {
	naming
	asked chan []ids.Inode
	free  <-chan struct{}
}

func (k *blockedListing) Warm(dirs []ids.Inode, _ uint64) error {
	select {
	case k.asked <- dirs:
	case <-k.free:
	}
	<-k.free
	return nil
}

// A scan of some directories lists their sibling, and a lookup there does not depend on that listing.
func TestScanWarmsSiblings(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	a := w.client(1)
	var dirs []ids.Inode
	for i := range treeFrom + 1 {
		d, _ := w.many(a, fmt.Sprint("d", i), scanFrom)
		dirs = append(dirs, d)
	}
	w.ok(a.flusher.settle(w.ctx, who))
	w.quiet(a, ids.RootInode)
	k := &blockedListing{naming: naming{kern: kern{func(ids.Inode) {}}}, asked: make(chan []ids.Inode, 1), free: t.Context().Done()}
	a.SetKernel(k)
	scan := func(dirs []ids.Inode) {
		for _, d := range dirs {
			for i := range scanFrom {
				_, err := a.Lookup(w.ctx, who, d, fmt.Sprintf("f%03d", i))
				w.ok(err)
			}
		}
	}
	w.until(func() bool {
		scan(dirs[:treeFrom])
		return len(k.asked) > 0 && slices.Contains(<-k.asked, dirs[treeFrom])
	})
	scan(dirs[treeFrom:])
}
