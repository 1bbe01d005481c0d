package names

import (
	"net/netip"
	"runtime"
	"testing"

	"github.com/unum-os/unum/internal/base/ids"
)

// Every node builds the zone once a second.
func TestZoneMemoryGrowsLinearly(t *testing.T) {
	var nodes []node
	for id := range ids.Node(1000) {
		nodes = append(nodes, node{id: id + 1, addr: netip.AddrFrom4([4]byte{10, 0, byte(id >> 8), byte(id)}), alive: id > 0})
	}
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	z := newZone(1, nodes, nil)
	runtime.ReadMemStats(&after)
	if each := (after.TotalAlloc - before.TotalAlloc) / uint64(len(nodes)); each > 8<<10 {
		t.Errorf("allocated %d bytes for each node", each)
	}
	if dead, live := z.entries["n1"].targets, z.entries["n2"].targets; len(dead) != 0 || len(live) != 1 || live[0].addr != nodes[1].addr {
		t.Errorf("a dead node has the targets %v, and a live one %v", dead, live)
	}
}
