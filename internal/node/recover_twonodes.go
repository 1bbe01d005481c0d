package node

import (
	"context"
	"slices"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/multiraft"
	"github.com/unum-os/unum/internal/cluster/state"
)

// unum up --without is the recovery of recover.go for the one case that needs no confirmation:
// each of two voters has every acknowledged entry.

// mayGoAlone refuses to start without another node unless that loses nothing. It runs before the
// groups are opened.
func (n *Node) mayGoAlone(h *multiraft.Host) error {
	lost := n.cfg.Without
	if lost == 0 {
		return nil
	}
	refuse := func(format string, a ...any) *errs.Error {
		return errs.E(errs.Invalid, "continue alone as", n.id.String(), format, a...)
	}
	switch {
	case n.disk.Role == state.RoleWitness:
		return refuse("a witness has no copy of the cluster state")
	case lost == n.id:
		return refuse("%v is this node", lost)
	}
	members, err := state.NewView(h.State(), multiraft.NewSpace(ids.RecordGroup)).Members()
	if err != nil {
		return err
	}
	known := map[ids.Node]state.Member{}
	for _, m := range members {
		known[m.ID] = m
	}
	n.known.Store(&known)
	if n.fenced(lost) && known[lost].State == state.Removed { // an earlier start has decided
		return nil
	}
	if err := n.confirmLost(context.Background(), []ids.Node{lost}, false); err != nil {
		return errs.Wrap(err, "continue alone as", n.id.String())
	}
	votes := false
	for _, g := range h.Groups() {
		voters, outgoing, err := h.LastVoters(g)
		if err != nil {
			return err
		}
		all := slices.Compact(slices.Sorted(slices.Values(slices.Concat(voters, outgoing))))
		if !slices.Contains(voters, n.id) || len(outgoing) > 0 && !slices.Contains(outgoing, n.id) ||
			slices.ContainsFunc(all, func(p ids.Node) bool { return p != n.id && p != lost }) {
			return refuse("the voters of group %d are %v, not just %v and %v", g, all, n.id, lost).
				WithRemedy("if the majority is lost permanently: sudo unum recover NODE..., naming all lost nodes; otherwise sudo unum up -d, then sudo unum remove %v", lost)
		}
		votes = votes || slices.Contains(all, lost)
	}
	if !votes && known[lost].ID == 0 { // a future member may get this ID
		return nil
	}
	return n.fence([]ids.Node{lost})
}

// goAlone recovers without the node that mayGoAlone has accepted as lost.
func (n *Node) goAlone(ctx context.Context) {
	if !n.fenced(n.cfg.Without) {
		return
	}
	r := &recovery{n: n, lost: []ids.Node{n.cfg.Without}, survivors: []ids.Node{n.id}, lossless: true}
	for ; ctx.Err() == nil; pause(ctx, stewardTick) {
		err := r.run(ctx)
		if err == nil || ctx.Err() != nil {
			return
		}
		n.cfg.Log.Warn("cannot continue alone yet", "err", err)
	}
}
