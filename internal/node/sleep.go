package node

import (
	"context"
	"errors"

	"github.com/unum-os/unum/internal/sys/logind"
)

// inhibitSleep keeps the machine awake under guest jobs, and flushes its changes before it suspends. It leaves
// dirty mapped pages alone: a thread that waits in the mount for an absent cluster would make the suspend fail.
func (n *Node) inhibitSleep(ctx context.Context) error {
	return logind.Run(ctx, logind.Config{Log: n.part("sleep"),
		Busy: func() string {
			if n.job.manager.HasRunningGuests() {
				return "Jobs of the cluster are running"
			}
			return ""
		},
		BeforeSleep: func(ctx context.Context) error {
			remote := make(chan error, 1) // a stalled volume must not use up the time of the others
			go func() { remote <- n.fs.remote.Flush(ctx) }()
			return errors.Join(n.flush(ctx), <-remote)
		}})
}

// delayClientSleep sends a client's changes to the cluster before the machine suspends.
func (n *Node) delayClientSleep(ctx context.Context) error {
	return logind.Run(ctx, logind.Config{Log: n.part("sleep"), BeforeSleep: n.beforeJob})
}
