package state

import (
	"slices"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
)

const (
	// PlacementRules is the first rule version that records where the volumes' replicas are.
	PlacementRules = 2
	// MaxReplicas bounds the voters of a volume.
	MaxReplicas = 5
	// MaxPlacings bounds the changes in one command.
	MaxPlacings = 256
)

// Placement says which nodes keep a replica of a volume's metadata. Its zero value means all server nodes, as for the
// root volume of a small cluster and the volumes of older releases.
type Placement struct {
	Epoch    uint64     `cbor:"1,keyasint,omitempty"` // counts the changes
	Voters   []ids.Node `cbor:"2,keyasint,omitempty"` // after the last finished move
	Target   []ids.Node `cbor:"3,keyasint,omitempty"` // of the unfinished move
	Incoming []ids.Node `cbor:"4,keyasint,omitempty"` // the other nodes that any target has named since the last finished move
	Released []ids.Node `cbor:"5,keyasint,omitempty"` // those of Volume.Voters that have ever lost their replica

	// The group's leader has proven at this entry that Voters were its configuration.
	Term  uint64 `cbor:"6,keyasint,omitempty"`
	Index uint64 `cbor:"7,keyasint,omitempty"`
}

// Everywhere reports whether every server node keeps a replica.
func (p *Placement) Everywhere() bool { return len(p.Voters) == 0 }

// Lists reports whether a node has, or is getting, a replica by name.
func (p *Placement) Lists(n ids.Node) bool {
	return slices.Contains(p.Voters, n) || slices.Contains(p.Incoming, n)
}

// Keeps reports whether a server node or witness should have a replica.
func (p *Placement) Keeps(n ids.Node) bool { return p.Everywhere() || p.Lists(n) }

// Planned returns the voters that the group is to have, or nil if the group chooses them itself.
func (p *Placement) Planned() []ids.Node {
	if len(p.Target) > 0 {
		return p.Target
	}
	return p.Voters
}

// Founder reports whether a node without a replica of the volume begins at the group's first entry.
func (v *Volume) Founder(n ids.Node) bool {
	return slices.Contains(v.Voters, n) && !slices.Contains(v.Placement.Released, n)
}

// Placing begins a volume's move to Target or, without one, records that the group has reached the target. It
// is skipped if the volume is gone or its placement has another epoch.
type Placing struct {
	Volume ids.Volume `cbor:"1,keyasint"`
	Epoch  uint64     `cbor:"2,keyasint,omitempty"`
	Target []ids.Node `cbor:"3,keyasint,omitempty"` // ascending
	Term   uint64     `cbor:"4,keyasint,omitempty"`
	Index  uint64     `cbor:"5,keyasint,omitempty"`
}

// PlacingCommand returns the command that makes the changes. It fails with class Stale if all are skipped.
func PlacingCommand(changes ...Placing) Command {
	return Command{Rules: PlacementRules, Place: changes}
}

func (t *txn) place(changes []Placing) Refusal {
	if len(changes) > MaxPlacings {
		return no(errs.TooLarge, "%d placements, limit %d", len(changes), MaxPlacings)
	}
	result := no(errs.Stale, "the volume's placement or the members have changed")
	for _, c := range changes {
		v, ok := t.volumeRecord(c.Volume)
		p := &v.Placement
		switch {
		case !ok || p.Epoch != c.Epoch:
			continue
		case len(c.Target) > 0 && t.validTarget(c.Target):
			p.Target = c.Target
			for _, n := range c.Target {
				if !p.Lists(n) {
					p.Incoming = append(p.Incoming, n)
				}
			}
		case len(c.Target) == 0 && len(p.Target) > 0 && c.Term > 0 && c.Index > 0:
			p.Voters, p.Target, p.Incoming, p.Term, p.Index = p.Target, nil, nil, c.Term, c.Index
			for _, n := range v.Voters {
				if v.Founder(n) && !p.Lists(n) {
					p.Released = append(p.Released, n)
				}
			}
		default:
			continue
		}
		p.Epoch++
		t.saveVolume(&v)
		result = done
	}
	return result
}

func (t *txn) validTarget(target []ids.Node) bool {
	stores := false
	for i, n := range target {
		m := t.member(n)
		if i == MaxReplicas || i > 0 && n <= target[i-1] || m == nil || !m.State.Belongs() || m.State == Leaving || m.Role == RoleClient {
			return false
		}
		stores = stores || m.Role == RoleStore
	}
	return stores
}
