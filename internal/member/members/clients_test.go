package members

import (
	"slices"
	"testing"

	"github.com/unum-os/unum/internal/base/ids"
)

func TestAClientKeepsFewServers(t *testing.T) {
	var all []ids.Node
	for n := range ids.Node(1000) {
		all = append(all, n+1)
	}
	yes, no := func(ids.Node) bool { return true }, func(ids.Node) bool { return false }
	if got := servers(2000, all[:maxServers], nil, no, 0); !slices.Equal(got, all[:maxServers]) {
		t.Errorf("in a small cluster, it keeps %v", got)
	}
	clients := map[ids.Node]int{}
	for self := range ids.Node(500) {
		for _, p := range servers(self+1001, all, all, yes, int(self)) {
			if clients[p]++; clients[p] > 500*maxServers/len(all) {
				t.Fatalf("%v has %d clients", p, clients[p])
			}
		}
	}
	before := servers(1234, all, all, yes, 0)
	live := slices.DeleteFunc(slices.Clone(all), func(p ids.Node) bool { return p == before[0] })
	if after := servers(1234, all, live, yes, 1); len(after) != maxServers || !slices.Equal(after[:maxServers-1], before[1:]) {
		t.Errorf("%v become %v when the first dies", before, after)
	}
	tried := map[ids.Node]bool{}
	for turn := range len(all) / scouts {
		for _, p := range servers(1234, all, all, no, turn) {
			tried[p] = true
		}
	}
	if len(tried) != len(all) {
		t.Errorf("a client that reaches nobody tries %d nodes", len(tried))
	}
}

func TestAnnouncedClients(t *testing.T) {
	var rc remoteClients
	alive := func(p ids.Node) bool { return p != 3 }
	rc.set(1, []ids.Node{10, 11})
	rc.set(2, []ids.Node{11})
	rc.set(3, []ids.Node{12})
	rc.set(1, nil)
	for c, want := range map[ids.Node]bool{10: false, 11: true, 12: false} {
		if rc.connected(c, alive) != want {
			t.Errorf("%v is connected: %v", c, !want)
		}
	}
}
