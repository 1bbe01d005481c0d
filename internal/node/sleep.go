package node

import (
	"context"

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
		BeforeSleep: n.fs.tree.Settle})
}

// delayClientSleep sends a client's changes to the cluster before the machine suspends.
func (n *Node) delayClientSleep(ctx context.Context) error {
	return logind.Run(ctx, logind.Config{Log: n.part("sleep"), BeforeSleep: n.beforeJob})
}
