package repo

import (
	"context"
	"encoding/json"
	"slices"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/backup/dest"
	"github.com/unum-os/unum/internal/base/errs"
)

// addOnlyStore stands for a key that can neither delete, overwrite nor lock.
type addOnlyStore struct{ dest.Store }

func (s addOnlyStore) Put(ctx context.Context, name string, data []byte) error {
	if _, err := s.Get(ctx, name, maxPart); !errs.Has(err, errs.NotFound) {
		return errs.Permission.Err()
	}
	return s.Store.Put(ctx, name, data)
}

func (addOnlyStore) Delete(context.Context, string) error    { return errs.Permission.Err() }
func (addOnlyStore) Lock(context.Context) (dest.Lock, error) { return nil, errs.Permission.Err() }

// prunableByRelease04 reports whether all manifests have the only format that release 0.4 knows.
func (r *rig) prunableByRelease04() bool {
	return !slices.ContainsFunc(r.objects(manifestDir), func(name string) bool {
		var e envelope
		check(json.Unmarshal(r.object(name), &e))
		return e.Version > 1 && validID(strings.TrimSuffix(strings.TrimPrefix(name, manifestDir), ".json"))
	})
}

func TestPinnedBackupsStay(t *testing.T) {
	r, ctx := newRig(t), t.Context()
	r.raw = true // release 0.4 refuses format 2 even without pins
	prunes := func(want ...string) {
		t.Helper()
		if removed := must(r.Prune(ctx, PruneOptions{Keep: Retention{Last: 1}})); !slices.Equal(removed, want) {
			t.Fatalf("pruned %v, want %v", removed, want)
		}
	}
	base, first, second := r.backUp(), r.backUp(), r.backUp()
	r.options.Full = true
	latest := r.backUp()
	restricted := New(addOnlyStore{r.store}, r)
	for _, id := range []string{first.ID, second.ID, second.ID} {
		check(restricted.Pin(ctx, id))
	}
	for _, id := range []string{"../x", pinGuardID, "20000101T000000Z"} {
		r.refused(r.Pin(ctx, id), errs.NotFound, "no backup")
		r.refused(r.Unpin(ctx, id), errs.NotFound, "no backup")
	}
	r.refused(restricted.Unpin(ctx, first.ID), errs.Permission, "")
	for _, b := range must(r.List(ctx)) {
		if b.Problem != nil || b.Pinned != (b.ID == first.ID || b.ID == second.ID) {
			t.Errorf("listed %+v", b)
		}
	}
	_, err := r.Prune(ctx, PruneOptions{Remove: []string{first.ID}})
	r.refused(err, errs.Busy, "is pinned")
	prunes(base.ID)
	r.restorable(first.ID, second.ID, latest.ID)

	for _, id := range []string{first.ID, second.ID} {
		if r.prunableByRelease04() {
			t.Errorf("release 0.4 would prune the pinned backup %s", id)
		}
		check(r.Unpin(ctx, id))
		prunes(id)
	}
	if left := r.objects(manifestDir); !slices.Equal(left, []string{manifestName(latest.ID)}) || !r.prunableByRelease04() {
		t.Errorf("without pins, %v remain", left)
	}
}

func TestPinnedBackupWithoutManifestKeepsItsData(t *testing.T) {
	r, ctx := newRig(t), t.Context()
	pinned := r.backUp()
	r.options.Full = true
	r.backUp()
	check(r.Pin(ctx, pinned.ID))
	check(r.store.Delete(ctx, manifestName(pinned.ID)))
	r.refused(must(r.Verify(ctx, "", nil))[0].Problem, errs.Corrupt, "is missing")
	_, err := r.Prune(ctx, PruneOptions{Keep: Retention{Last: 1}})
	r.refused(err, errs.Corrupt, "is missing")
	check(r.Unpin(ctx, pinned.ID))
	must(r.Prune(ctx, PruneOptions{Keep: Retention{Last: 1}}))
}

// beforePutStore calls a function before the first Put.
type beforePutStore struct {
	dest.Store
	before func()
}

func (s *beforePutStore) Put(ctx context.Context, name string, data []byte) error {
	if before := s.before; before != nil {
		s.before = nil
		before()
	}
	return s.Store.Put(ctx, name, data)
}

// Whichever of Pin and Prune comes second fails, even if it had begun first.
func TestPinRacesWithPrune(t *testing.T) {
	r, ctx := newRig(t), t.Context()
	old, o := r.backUp(), PruneOptions{Keep: Retention{Last: 1}}
	r.backUp()
	_, err := New(&beforePutStore{r.store, func() { check(r.Pin(ctx, old.ID)) }}, r).Prune(ctx, o)
	r.refused(err, errs.Busy, "pinned meanwhile")
	r.restorable(old.ID)

	check(r.Unpin(ctx, old.ID))
	r.refused(New(&beforePutStore{r.store, func() { must(r.Prune(ctx, o)) }}, r).Pin(ctx, old.ID), errs.NotFound, "has been removed")
}

// A pin keeps a compressed chain in an append-only repository, and nothing of it remains afterwards.
func TestPinInAppendOnlyRepository(t *testing.T) {
	withAppendOnly(t, func(r *rig) {
		r.encrypted()
		ids := r.nightly(2)
		check(New(dest.NewDir(addOnlyDisk{r.disk}, "/repo"), r).Pin(r.Context(), ids[1]))
		ids = append(ids, r.nightly(3)...)
		if removed, want := r.pruneElsewhere(keepLast), []string{ids[0], ids[2], ids[3]}; !slices.Equal(removed, want) {
			r.Fatalf("removed %v, want %v", removed, want)
		}
		r.restorable(ids[1], ids[4])
		for _, s := range must(r.Verify(r.Context(), "", nil)) {
			check(s.Problem)
		}
		check(New(dest.NewDir(r.disk, "/repo"), r).Unpin(r.Context(), ids[1]))
		r.pruneElsewhere(keepLast)
		for _, name := range slices.Concat(r.objects(dataDir), r.objects(manifestDir), r.objects(pinDir)) {
			if !strings.Contains(name, ids[4]) {
				r.Errorf("%s remains", name)
			}
		}
	})
}
