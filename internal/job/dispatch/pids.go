package dispatch

import (
	"context"

	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/cluster/stateclient"
)

// PIDs gets this node's pages of PIDs from the cluster state. It implements process.PIDs, and counts in small pages.
type PIDs struct {
	State   *stateclient.Client
	Members func() []state.Member
}

// GrantPIDs requests pages until this node owns the given number, if enough are free, and returns all that it owns.
func (p PIDs) GrantPIDs(ctx context.Context, pages, below uint32) ([]uint32, error) {
	res, err := p.State.Do(ctx, state.Command{Rules: state.SmallPageRules, GrantNumbers: &state.GrantNumbers{Pages: pages, Below: below, Small: true}})
	if err != nil {
		return nil, err
	}
	return res.Pages, nil
}

// ReturnPIDs gives pages up.
func (p PIDs) ReturnPIDs(ctx context.Context, pages []uint32) error {
	_, err := p.State.Do(ctx, state.Command{Rules: state.SmallPageRules, GrantNumbers: &state.GrantNumbers{Small: true, Return: pages}})
	return err
}

// PIDShare leaves about half of the pages to the busy nodes.
func (p PIDs) PIDShare() int {
	nodes := 0
	for _, m := range p.Members() {
		if m.Role == state.RoleStore {
			nodes++
		}
	}
	return min(max(state.MaxSmallPages/2/max(nodes, 1), 1), state.PageParts)
}
