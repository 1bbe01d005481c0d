package cli

import (
	"strings"
	"testing"
	"time"

	tea "charm.land/bubbletea/v2"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/unum-os/unum/internal/control/api"
)

// TestTop shows two looks a second apart: rates are between them, and the list moves.
func TestTop(t *testing.T) {
	now := time.Now()
	at := func(n uint64) topView {
		return topView{at: now.Add(time.Duration(n) * time.Second), loads: &api.LoadsResponse{Node: 1, Loads: []*api.Load{{Node: 1, Cpus: 2, CpuUsed: 0.5, MemoryTotal: 4 << 30, MemoryUsed: 1 << 30}}},
			st:   &api.StatusResponse{Cluster: "c", Members: []*api.Member{{Id: 1, Hostname: "alpha", Alive: true, Role: "store", Self: &api.Self{TreeRequests: 7 * n, TreeReadBytes: 3 << 20 * n}}, {Id: 2, Hostname: "beta"}}},
			jobs: []*api.Job{{Id: 5, Node: 1, Argv: [][]byte{[]byte("make")}, Cpu: durationpb.New(time.Duration(n) * 1500 * time.Millisecond)}, {Id: 6, Node: 1, Argv: [][]byte{[]byte("cc")}}}, deep: []int{0, 1}}
	}
	m := &top{now: at(1)}
	m.Update(at(2))
	page := strings.Join(strings.Fields(m.page()), " ")
	for _, want := range []string{"n1 alpha 2 50% 1.0 25% of 4.0G - -", " 7/s 3.0M/s - ", "n2 beta dead", "5 n1 root 150% - 3s make", "6 n1 root 0% - 0s cc"} {
		if !strings.Contains(page, want) {
			t.Errorf("no %q in %s", want, page)
		}
	}
	m.Update(tea.WindowSizeMsg{Width: 20, Height: 100})
	m.Update(tea.KeyPressMsg(tea.Key{Code: tea.KeyDown}))
	if s := m.View().Content; strings.Contains(s, "make") || !strings.Contains(s, "\n6 ") {
		t.Errorf("one down: %s", s)
	}
	for l := range strings.SplitSeq(m.View().Content, "\n") {
		if len(l) > 20 {
			t.Errorf("%q is wider than the screen", l)
		}
	}
}
