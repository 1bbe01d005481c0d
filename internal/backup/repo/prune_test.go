package repo

import (
	"maps"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/base/errs"
)

func TestRetention(t *testing.T) {
	var all []Status
	for i, text := range strings.Fields("2025-01-20T01 2025-12-28T01 2025-12-30T01 2026-01-02T01 2026-01-20T01 2026-01-20T12 2026-01-20T23") {
		all = append(all, Status{ID: string(rune('a' + i)), Manifest: &Manifest{Time: must(time.Parse("2006-01-02T15", text))}})
	}
	for rule, want := range map[Retention]string{
		{Last: 3}: "efg", {Daily: 3}: "dfg", {Weekly: 3}: "bdg", {Monthly: 9}: "acg", {Last: 2, Monthly: 2}: "cfg",
	} {
		kept := map[string]bool{}
		rule.keep(kept, all, time.FixedZone("", 2*3600))
		if got := strings.Join(slices.Sorted(maps.Keys(kept)), ""); got != want {
			t.Errorf("%+v keeps %s, want %s", rule, got, want)
		}
	}
}

func TestPruneRefusals(t *testing.T) {
	r := newRig(t)
	prune := func(o PruneOptions) error { _, err := r.Prune(t.Context(), o); return err }
	one := Retention{Last: 1}
	r.refused(prune(PruneOptions{Keep: one}), errs.NotFound, "no backup repository")
	first, second := r.backUp(), r.backUp()
	foreign := first.Contents.Dir + "notes.txt"
	r.put(foreign, nil)
	before := r.objects("")
	r.refused(prune(PruneOptions{Remove: []string{first.ID, second.ID}}), errs.Invalid, "no intact backup")
	r.refused(prune(PruneOptions{Remove: []string{"../x"}}), errs.NotFound, "no backup")
	if removed := must(r.Prune(t.Context(), PruneOptions{Keep: one, DryRun: true})); !slices.Equal(removed, []string{first.ID}) {
		t.Errorf("a dry run would remove %v", removed)
	}
	r.put(manifestName(first.ID), []byte(`{"unum_backup": 3}`))
	r.refused(prune(PruneOptions{Keep: one}), errs.NotSupported, "upgrade unum")
	r.put(manifestName(first.ID), nil)
	r.refused(prune(PruneOptions{Keep: one}), errs.Corrupt, "--backup "+first.ID)
	if !slices.Equal(r.objects(""), before) {
		t.Fatal("a refusal or a dry run removed something")
	}
	r.use(disk.NewFailing(r.disk, disk.Fault{Kinds: disk.OpWrite, At: 1, Err: syscall.ENOSPC}), "/repo")
	check(prune(PruneOptions{Remove: []string{first.ID}}))
	r.restorable(second.ID)
	if left := r.objects(first.Contents.Dir); !slices.Equal(left, []string{foreign}) {
		t.Errorf("%v remain, want only the user's file", left)
	}
}

func TestPruneKeepsTheLastBackupOfALostVolume(t *testing.T) {
	r := newRig(t)
	prunes := func(want ...string) {
		t.Helper()
		if removed := must(r.Prune(t.Context(), PruneOptions{Keep: Retention{Last: 1}})); !slices.Equal(removed, want) {
			t.Fatalf("pruned %v, want %v", removed, want)
		}
		r.restorable()
	}
	first, last := r.backUp(), r.backUp()
	delete(r.volumes, "private")
	r.files, r.skipped = slices.DeleteFunc(r.files, func(f string) bool { return strings.HasPrefix(f, "private/") }), []uint32{3}
	without, latest := r.backUp(), r.backUp()
	prunes(first.ID, without.ID)
	r.skipped = nil // the administrator has deleted it
	r.backUp()
	prunes(last.ID, latest.ID)
}
