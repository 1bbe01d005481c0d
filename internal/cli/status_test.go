package cli

import (
	"context"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/control/api"
)

// bereft is a daemon whose three groups have the same dead voter.
type bereft struct{ api.UnimplementedNodeServer }

func (bereft) Status(context.Context, *api.StatusRequest) (*api.StatusResponse, error) {
	st := &api.StatusResponse{}
	for _, g := range []string{"group 1", "group 2", "group 3"} {
		st.Conditions = append(st.Conditions, &api.Condition{Code: "no-replacement", Severity: "warning", Subject: g, Text: "n3 votes in " + g + " (a volume) and is silent"})
	}
	return st, nil
}

// TestStatusSaysOnce: people read once that a voter has no replacement, programs for each group.
func TestStatusSaysOnce(t *testing.T) {
	for line, want := range map[string]int{"status": 1, "status --json": 3} {
		if out, said, _ := answered(t, bereft{}, line); strings.Count(out, "no-replacement") != want {
			t.Errorf("unum %s: want it %d times:\n%s%s", line, want, out, said)
		}
	}
}

// voting is a daemon whose root volume has so many voters, of which the first ones are up.
type voting struct {
	api.UnimplementedNodeServer
	up, voters uint64
	problem    string
}

func (v voting) Status(context.Context, *api.StatusRequest) (*api.StatusResponse, error) {
	st, g := &api.StatusResponse{Node: 1, Problem: v.problem}, &api.Group{Id: 2, Leader: 1}
	for n := uint64(1); n <= v.voters; n++ {
		st.Members, g.Voters = append(st.Members, &api.Member{Id: n, Alive: n <= v.up}), append(g.Voters, n)
	}
	st.Members[0].Self = &api.Self{Groups: []*api.Group{g}}
	return st, nil
}

// TestOneMoreDeath: status says when the tree works and has no voter to spare any more.
func TestOneMoreDeath(t *testing.T) {
	for v, want := range map[voting]bool{
		{up: 2, voters: 3}: true, {up: 3, voters: 5}: true,
		{up: 1, voters: 1}: false, {up: 3, voters: 3}: false, {up: 4, voters: 5}: false, {up: 1, voters: 3}: false, {up: 2, voters: 3, problem: "not mounted"}: false,
	} {
		if out, said, _ := answered(t, v, "status"); strings.Contains(out, "one more failure") != want {
			t.Errorf("%+v:\n%s%s", v, out, said)
		}
	}
}
