package repo

import (
	"slices"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
)

func TestPruneKeepsASelectedBackupWithoutManifest(t *testing.T) {
	r := newRig(t)
	prune := func(o PruneOptions) error { _, err := r.Prune(t.Context(), o); return err }
	r.options.Full = true
	first, second, _ := r.backUp(), r.backUp(), r.backUp()
	damages["missing"](r, manifestName(first.ID))
	damages["missing"](r, manifestName(second.ID))
	for _, o := range []PruneOptions{{Keep: Retention{Last: 3}}, {Unfinished: true}, {Keep: Retention{Last: 2}, Remove: []string{second.ID}}} {
		r.refused(prune(o), errs.Corrupt, "--backup "+first.ID)
		r.restorable(first.ID, second.ID)
	}
	r.refused(prune(PruneOptions{Keep: Retention{Last: 2}}), errs.Corrupt, "--backup "+second.ID)
	check(prune(PruneOptions{Keep: Retention{Last: 1}, Remove: []string{second.ID}}))
	if left := slices.Concat(r.objects(backupDir(first.ID)), r.objects(backupDir(second.ID))); len(left) > 0 {
		t.Errorf("%v remain", left)
	}
}

func TestEarlierBackupSurvivesTheLossOfAllManifests(t *testing.T) {
	r := newRig(t)
	first, last := r.backUp(), r.backUp()
	damages["missing"](r, manifestName(first.ID))
	damages["missing"](r, manifestName(last.ID))
	r.restorable(first.ID, last.ID)
}

func TestMinAgeIsNotIgnored(t *testing.T) {
	r := newRig(t)
	first, _ := r.backUp(), r.backUp()
	_, err := r.Prune(t.Context(), PruneOptions{Keep: Retention{Last: 1}, MinAge: time.Hour, NeedsMinAge: true})
	r.refused(err, errs.Invalid, "not append-only")
	r.restorable(first.ID)
}

func TestVerifyReportsAnEarlierBackupWithoutManifest(t *testing.T) {
	r := newRig(t)
	pruned, lost, _ := r.backUp(), r.backUp(), r.backUp() // increments, so the first one's archives outlive it
	must(r.Prune(t.Context(), PruneOptions{Remove: []string{pruned.ID}}))
	damages["missing"](r, manifestName(lost.ID))
	if got := must(r.Unlisted(t.Context())); !slices.Equal(got, []string{lost.ID}) {
		t.Errorf("the unlisted backups are %v, want %s", got, lost.ID)
	}
	all := must(r.Verify(t.Context(), "", nil))
	if len(all) != 2 || all[0].ID != lost.ID || !errs.Has(all[0].Problem, errs.Corrupt) || all[1].Problem != nil {
		t.Errorf("got %+v", all)
	}
}
