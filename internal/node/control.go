package node

import (
	"context"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/control/socket"
)

// runControl serves the control socket, and publishes the cluster's patience beside it.
func (n *Node) runControl(ctx context.Context) error {
	var wg sync.WaitGroup
	defer wg.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	wg.Go(func() { n.publishPatience(ctx) })
	return n.ctl.Run(ctx)
}

func (n *Node) publishPatience(ctx context.Context) {
	defer socket.WithdrawPatience(n.cfg.Socket)
	for published := time.Duration(-1); ; {
		changed := n.catalog.Changed()
		if now := n.catalog.Patience(); now != published {
			published = now
			if err := socket.PublishPatience(n.cfg.Socket, now); err != nil {
				n.cfg.Log.Warn("commands will not wait for a restart of this daemon", "err", err)
			}
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return
		}
	}
}
