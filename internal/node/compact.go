package node

import (
	"context"
	"time"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
)

const (
	// tidyBytes is how much content must have gone from the metadata to blocks before its room there
	// is looked for.
	tidyBytes = 64 << 20
	// tidyEvery is how often there is looked whether it has.
	tidyEvery = time.Minute
	// tidyRest is for how many times as long as it was at work the tidier rests.
	tidyRest = 3
	// tidyNap is how long it rests at most: the machine may have stood still while it worked.
	tidyNap = time.Minute
)

// tidy gives back the room that content took in the metadata before it was moved to blocks.
func (n *Node) tidy(ctx context.Context) error {
	n.folded.Store(tidyBytes) // an earlier process may have left some
	for {
		pause(ctx, tidyEvery)
		if ctx.Err() != nil {
			return nil
		}
		folded := n.folded.Load()
		if folded < tidyBytes {
			continue
		}
		n.folded.Add(-folded)
		for _, g := range n.groups() {
			if _, is := g.ID().Volume(); !is {
				continue
			}
			for from := ids.Inode(0); from != meta.NoInode && ctx.Err() == nil; {
				began := time.Now()
				next, err := meta.Tidy(ctx, n.host.State(), g.Space(), from)
				if err != nil {
					if ctx.Err() == nil {
						n.cfg.Log.Warn("cannot compact the metadata", "group", uint64(g.ID()), "err", err)
					}
					break
				}
				from = next
				pause(ctx, min(tidyRest*time.Since(began), tidyNap))
			}
		}
	}
}
