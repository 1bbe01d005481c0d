package server

import (
	"log/slog"
	"testing"

	"github.com/unum-os/unum/internal/base/ids"
)

// unused is a replica that has a leader only once it is used.
type unused struct {
	Replica
	leader ids.Node
}

func (r *unused) Use()                       { r.leader = 2 }
func (r *unused) Leader() (ids.Node, uint64) { return r.leader, 1 }

// A client's search for the leader is the only sign that an idle volume is needed.
func TestWhereMarksTheVolumeAsUsed(t *testing.T) {
	s := New(Config{Replica: &unused{}, Log: slog.New(slog.DiscardHandler)})
	if r, err := s.where(t.Context(), 1, &Caller{}); err != nil || r.Leader != 2 {
		t.Fatal(r, err)
	}
}
