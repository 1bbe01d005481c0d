package blockindex

import (
	"maps"
	"slices"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/store/claims"
	"github.com/unum-os/unum/internal/store/placement"
)

// Audience decides which holders a leader tells that a journal has grown. The zero value is ready for use by one
// goroutine.
type Audience struct {
	place    *placement.Map
	heads    map[ids.Volume]uint64 // that all concerned nodes have been told
	narrowed map[ids.Volume]bool   // since all holders were last told
}

// Forget makes a volume's next hint go to all holders, because another leader may not have sent its last.
func (a *Audience) Forget(v ids.Volume) {
	delete(a.heads, v)
	delete(a.narrowed, v)
}

// Adopt sets the placement, which is nil if all holders have all blocks. After a change, it returns the volumes that
// need another hint, because some holders may have had their new duties before the leader knew of them.
func (a *Audience) Adopt(place *placement.Map) (again []ids.Volume) {
	if place == a.place {
		return nil
	}
	again = slices.Collect(maps.Keys(a.narrowed))
	for _, v := range again {
		a.Forget(v)
	}
	a.place = place
	return again
}

// Next returns the head of a volume's journal, and those of the holders that have a duty for a block which has changed
// since the last call. In doubt it returns them all.
func (a *Audience) Next(view meta.View, v ids.Volume, holders []ids.Node) (head uint64, _ []ids.Node, err error) {
	last, known := a.heads[v]
	if head, err = view.BlockSequence(); err != nil {
		return 0, nil, err
	}
	if a.heads == nil {
		a.heads, a.narrowed = map[ids.Volume]uint64{}, map[ids.Volume]bool{}
	}
	a.heads[v] = head
	if delete(a.narrowed, v); !known || a.place == nil {
		return head, holders, nil
	}
	changes, next, err := view.BlockChanges(last, claims.PageSize)
	if err != nil || next != head {
		return head, holders, nil
	}
	concerned := map[ids.Node]bool{}
	for _, c := range changes {
		for _, n := range slices.Concat(a.place.Of(v, c.Name), a.place.Stripe(v, c.Name).Holders) {
			concerned[n] = true
		}
	}
	a.narrowed[v] = true
	return head, slices.DeleteFunc(slices.Clone(holders), func(n ids.Node) bool { return !concerned[n] }), nil
}
