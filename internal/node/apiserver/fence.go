package apiserver

import (
	"context"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/control/api"
)

const (
	// fenceLimit is longer than an election and the expiry of a session together.
	fenceLimit = 15 * time.Second
	// fenceAgain is the pause between two attempts.
	fenceAgain = 100 * time.Millisecond
)

// Fence ends a node's sessions with all volumes. Their leaders refuse that while the node renews them.
func (a *nodeAPI) Fence(ctx context.Context, req *api.FenceRequest) (*api.FenceResponse, error) {
	node := ids.Node(req.Node)
	if a.cfg.Role != state.RoleStore {
		return nil, errs.E(errs.NotSupported, "fence", node.String(), "this is not a server node").WithRemedy("run the command on one")
	}
	ctx, cancel := context.WithTimeout(ctx, fenceLimit)
	defer cancel()
	for !a.cfg.Replicas.Sessionless(ctx, node) {
		if !clock.Sleep(ctx, fenceAgain) {
			return nil, errs.E(errs.Busy, "fence", node.String(), "the node still responds, or a volume has no leader").WithRemedy("unum status")
		}
	}
	return &api.FenceResponse{}, nil
}
