package main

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
