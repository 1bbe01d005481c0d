package node

import (
	"context"
	"slices"

	"github.com/unum-os/unum/internal/errs"
	"github.com/unum-os/unum/internal/group"
	"github.com/unum-os/unum/internal/ids"
	"github.com/unum-os/unum/internal/record"
)

// goAlone makes this node the only voter, if it was started so. If the other one answers it is
// refused: that is not lost, and may have put this one out. Then there would be two clusters of
// one name, each with a tree of its own.
func (n *Node) goAlone(h *group.Host) error {
	lost := n.cfg.Without
	if lost == 0 {
		return nil
	}
	doors := append(slices.Clone(n.disk.snapshot().Doors), n.resolve(lost)...)
	if m, err := record.NewView(h.State(), group.NewSpace(ids.RecordGroup)).Member(lost); err == nil {
		doors = append(doors, m.Addr)
	}
	slices.Sort(doors)
	ctx, cancel := context.WithTimeout(context.Background(), doorLimit)
	defer cancel()
	switch err := n.askAtTheDoor(ctx, slices.Compact(doors)); {
	case err == nil:
		return errs.E(errs.Busy, "go on alone", n.id.String(), "%v answers: it is not lost", lost).
			WithRemedy("sudo unum up -d; or, if it is to go for good, first there: sudo unum down")
	case errs.Has(err, errs.Unauthorized), errs.Has(err, errs.Stale):
		return errs.E(errs.Unauthorized, "go on alone", n.id.String(), "the others have gone on without this node: %s", errs.Line(err)).
			WithRemedy("join as a new node: unum token on a machine of the cluster; here, mv %s %s.old, then what that has printed", n.cfg.Dir, n.cfg.Dir)
	}
	for _, g := range h.Groups() {
		if err := h.GoAlone(g, lost); err != nil {
			return err
		}
	}
	return nil
}
