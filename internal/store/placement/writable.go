package placement

import (
	"cmp"
	"math"
	"slices"

	"github.com/unum-os/unum/internal/base/ids"
)

// slack is the room below which a node counts as full. It exceeds what a writer can have pending. The nodes that take
// over keep as much free, so that disks which fill evenly refuse writes before any of them misses a copy.
const slack = 128 << 20

// Writable returns how many bytes of the volume's content can still be stored. Unlike Room, it counts full nodes as
// absent, because puts go around them, for as long as need nodes remain.
func (m *Map) Writable(v ids.Volume, need int, free func(ids.Node) (uint64, bool)) uint64 {
	room := m.Room(v, free)
	if room >= slack {
		return room
	}
	type disk struct{ free, share float64 }
	var disks []disk
	copies, shares := m.Copies(v), 0.0
	for i, n := range m.nodes {
		if f, known := free(n.ID); known && m.kept[copies][i] > 0 {
			d := disk{float64(f), float64(m.kept[copies][i]) / float64(m.groups)}
			disks, shares = append(disks, d), shares+d.share
		}
	}
	slices.SortFunc(disks, func(a, b disk) int { return cmp.Compare(a.free/a.share, b.free/b.share) })
	for room < slack && len(disks) > max(need, 1) {
		disks, shares = disks[1:], shares-disks[0].share
		share := min(disks[0].share*float64(min(copies, len(disks)))/shares, 1)
		fits := uint64(min(disks[0].free/share, math.MaxInt64))
		room = max(room, fits-min(fits, slack))
	}
	return room
}
