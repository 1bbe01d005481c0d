package home

import (
	"context"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
)

// readyWithin is how long after its start a daemon may still lack its session, its mount or a published load.
const readyWithin = 20 * time.Second

// chooseAfterLoss is Choose for a container that has lost a node. If that node is back, as after a reboot, it still has the
// container's writable layer. It is then not avoided, and gets time to become ready.
func (h *Home) chooseAfterLoss(ctx context.Context, c Candidate) (ids.Node, []byte, error) {
	lost := c.Avoid[len(c.Avoid)-1]
	uptime, answers := h.cfg.Uptime(ctx, lost)
	if answers && h.present(ctx, lost) {
		c.Avoid = slices.Clone(c.Avoid[:len(c.Avoid)-1])
	}
	node, receipt, err := h.Choose(ctx, c)
	if err == nil && node != lost && answers && uptime < readyWithin {
		return 0, nil, errs.E(errs.Busy, "", "", "node %v has the container's files, and is still starting", lost)
	}
	return node, receipt, err
}
