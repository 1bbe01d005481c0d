package server

import (
	"log/slog"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/multiraft"
	"github.com/unum-os/unum/internal/fs/meta"
)

// The caller must know that its retry may find the snapshot gone.
func TestDeposedLeaderLeavesADeletionInDoubt(t *testing.T) {
	db, err := pebble.Open("", &pebble.Options{FS: vfs.NewMem(), FormatMajorVersion: pebble.FormatNewest})
	if err != nil {
		t.Fatal(err)
	}
	defer db.Close()
	space, b := multiraft.NewSpace(ids.RootGroup), db.NewIndexedBatch()
	defer b.Close()
	res := new(meta.Machine).ApplyTo(b, space, 1, wire.MustMarshal(&meta.Command{Rules: meta.Rules, Snapshot: &meta.TakeSnapshot{Name: "s", Time: 1}}))
	if err := b.Commit(pebble.NoSync); err != nil || res.Err != 0 {
		t.Fatal(err, res.Why)
	}
	s := New(Config{Self: 1, Replica: deposed{}, State: NewState(db, space), Log: slog.New(slog.DiscardHandler)})
	s.lead = newLeadership(s, 1)
	close(s.lead.ready)
	for name, want := range map[string]errs.Class{"s": errs.Unavailable, "other": errs.NotFound} {
		if _, err := s.dropSnapshot(t.Context(), 2, &DropSnapshotRequest{Name: name}); !errs.Has(err, want) {
			t.Errorf("%s: %v, want %v", name, err, want)
		}
	}
}
