package repo

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"io/fs"
	"slices"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/unum-os/unum/internal/backup/dest"
	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/testenv"
)

// addOnlyDisk refuses what directories with chattr +a refuse.
type addOnlyDisk struct{ disk.FS }

func (addOnlyDisk) Remove(string) error            { return syscall.EPERM }
func (addOnlyDisk) Rename(string, string) error    { return syscall.EPERM }
func (addOnlyDisk) Lock(string) (io.Closer, error) { return nil, syscall.EPERM }

func (d addOnlyDisk) Create(name string, c vfs.DiskWriteCategory) (disk.File, error) {
	if _, err := d.Stat(name); err == nil {
		return nil, fs.ErrExist
	}
	return d.FS.Create(name, c)
}

// withAppendOnly runs f in virtual time, with a cluster that can only add files.
func withAppendOnly(t *testing.T, f func(r *rig)) {
	r := newRig(t)
	r.options.AppendOnly, r.options.FullEvery = true, 2
	r.use(addOnlyDisk{r.disk}, "/repo")
	synctest.Test(t, func(t *testing.T) { r.T = t; f(r) })
}

// pruneElsewhere prunes with the right to delete.
func (r *rig) pruneElsewhere(o PruneOptions) []string {
	return must(New(dest.NewDir(r.disk, "/repo"), r).Prune(r.Context(), o))
}

func (r *rig) nightly(nights int) (ids []string) {
	for range nights {
		time.Sleep(24 * time.Hour)
		ids = append(ids, r.backUp().ID)
	}
	return ids
}

func TestAppendOnly(t *testing.T) {
	withAppendOnly(t, func(r *rig) {
		first := r.backUp()
		r.options.AppendOnly = false // the repository remembers
		r.use(addOnlyDisk{r.disk}, "/repo")
		r.options.Full = true
		r.interrupt(errs.Unavailable)
		unfinished := must(r.Unfinished(r.Context()))
		r.pruneElsewhere(keepLast)
		second := r.backUp()
		r.restorable(first.ID, unfinished.ID, second.ID)
		r.interrupt(errs.Unavailable)
		r.id, r.options.Adopt = "two", true // discards the unfinished backup
		r.backUp()
		r.options.Adopt = false
		last := r.backUp()
		for _, s := range must(r.Verify(r.Context(), "", nil)) {
			check(s.Problem)
		}
		if strings.Contains(r.notes, "cannot be") {
			r.Error(r.notes)
		}
		r.id = "one"
		r.refused(r.try(), errs.Exists, "another cluster")

		time.Sleep(48 * time.Hour)
		r.pruneElsewhere(keepLast)
		hidden := slices.DeleteFunc(r.objects(""), func(name string) bool { return name[0] != '.' || name == ".lock" })
		if len(hidden) != 1 || !bytes.Equal(r.object(unfinishedName), []byte(olderReleaseGuard)) {
			r.Errorf("after a prune, there are %v", hidden)
		}
		r.restorable(second.ID, last.ID)
		check(r.disk.Remove("/repo/" + manifestName(last.ID)))
		if all := must(r.List(r.Context())); all[len(all)-1].ID != last.ID || all[len(all)-1].Problem == nil {
			r.Errorf("the lost manifest is not noticed: %v", all)
		}
	})
}

func TestRepositoryBecomesAppendOnly(t *testing.T) {
	r := newRig(t)
	first := r.backUp()
	r.interrupt(errs.Unavailable)
	r.options.AppendOnly = true
	r.refused(r.try(), errs.Busy, "unfinished backup")
	r.pruneElsewhere(PruneOptions{Unfinished: true})
	r.use(addOnlyDisk{r.disk}, "/repo")
	if r.backUp().Full() {
		t.Error("the chain was not continued")
	}
	r.restorable(first.ID)
}

// The power fails at each change that a backup makes.
func TestAppendOnlyPowerLoss(t *testing.T) {
	testenv.Declare(t, testenv.Quick, testenv.Backup)
	for at, fired := int64(1), true; fired && !t.Failed(); at += testenv.Pick[int64](11, 1, 1) {
		t.Run(fmt.Sprint(at), func(t *testing.T) {
			r := newRig(t).encrypted()
			r.options.AppendOnly = true
			failing := disk.NewFailing(r.disk, disk.Fault{At: at, Err: syscall.EIO})
			r.use(addOnlyDisk{failing}, "/repo")
			_ = r.try() // some failures do not matter
			fired, r.disk = failing.Fired() != "", r.disk.Crash(uint64(at))
			r.use(addOnlyDisk{r.disk}, "/repo")
			r.backUp()
			r.restorable()
		})
	}
}

// interposed calls a function before each new object.
type interposed struct {
	dest.Store
	before func(name string)
}

func (s interposed) Create(ctx context.Context, name string, data []byte) error {
	s.before(name)
	return s.Store.Create(ctx, name, data)
}

func TestPruneBesideABackup(t *testing.T) {
	withAppendOnly(t, func(r *rig) {
		r.nightly(3)
		one := make(chan struct{}, 1) // parts are written concurrently
		r.Repository = New(interposed{dest.NewDir(addOnlyDisk{r.disk}, "/repo"), func(string) {
			one <- struct{}{}
			defer func() { <-one }()
			r.pruneElsewhere(keepLast)
		}}, r)
		r.frameSize = r.sizes[1]
		r.nightly(3)
		if left := must(r.backups(r.Context())); len(left) != 1 {
			r.Errorf("%v remain", left)
		}
	})
}

func TestRemovingTheBaseFailsARunningBackup(t *testing.T) {
	withAppendOnly(t, func(r *rig) {
		ids := r.nightly(3)
		r.Repository = New(interposed{dest.NewDir(r.disk, "/repo"), func(name string) {
			if strings.HasPrefix(name, manifestDir) {
				r.pruneElsewhere(PruneOptions{Remove: ids[2:], Unfinished: true})
			}
		}}, r)
		r.frameSize = r.sizes[1]
		r.refused(r.try(), errs.Busy, "taken over")
	})
}

func TestAppendOnlyPruneSparesReaders(t *testing.T) {
	withAppendOnly(t, func(r *rig) {
		ids := r.nightly(3)
		b := must(r.Open(r.Context(), ids[0], nil))
		time.Sleep(10*time.Hour + time.Minute)
		if marks := r.objects(".readers/"); len(marks) > 20 {
			r.Errorf("%d marks", len(marks))
		}
		if removed := r.pruneElsewhere(keepLast); !slices.Equal(removed, ids[1:2]) {
			r.Errorf("removed %v of %v", removed, ids)
		}
		b.Close()
		if removed := r.pruneElsewhere(keepLast); !slices.Equal(removed, ids[:1]) {
			r.Errorf("then removed %v of %v", removed, ids)
		}
	})
}

// An intruder adds backups that are valid but for their dates.
func TestForgedBackupsDisplaceNone(t *testing.T) {
	withAppendOnly(t, func(r *rig) {
		good := r.nightly(10)
		forge := func(date time.Time) string {
			m := r.backUp()
			m.Time = date
			check(dest.NewDir(r.disk, "/repo").Put(r.Context(), manifestName(m.ID), encode(m)))
			return m.ID
		}
		rule := PruneOptions{Keep: Retention{Daily: 8}, MinAge: 4 * 24 * time.Hour}
		var forged []string
		for day := -12; day <= 12; day++ {
			forged = append(forged, forge(time.Now().AddDate(0, 0, day)))
		}
		removed := r.pruneElsewhere(rule)
		if !slices.Equal(removed, good[:2]) || !strings.Contains(r.notes, forged[0]+" is dated") {
			r.Fatalf("removed %v of %v\n%s", removed, good, r.notes)
		}
		rule.Keep = Retention{Last: 1} // a flood with true dates meets only the minimum age
		if removed := r.pruneElsewhere(rule); !slices.Equal(removed, good[2:6]) {
			r.Fatalf("removed %v of %v", removed, good)
		}
		if removed := r.pruneElsewhere(PruneOptions{Remove: forged}); !slices.Equal(removed, forged) {
			r.Errorf("removed %v, want %v", removed, forged)
		}
		r.restorable(good[6:]...)
	})
}

type versioned struct{ dest.Store }

func (versioned) KeepsDeleted() bool { return true }

func TestPruneSaysThatVersionsStay(t *testing.T) {
	withThreeBackups(t, func(r *rig, _ []string) {
		if must(New(versioned{r.store}, r).Prune(r.Context(), keepLast)); !strings.Contains(r.notes, "lifecycle rule") {
			r.Errorf("no warning in %q", r.notes)
		}
	})
}

func FuzzRevisionNumber(f *testing.F) {
	f.Add("plan-000001.json")
	f.Fuzz(func(t *testing.T, name string) {
		if n := revisionNumber(planStem, name); n != 0 && revisionName(planStem, n) != name {
			t.Errorf("%q is revision %d", name, n)
		}
	})
}

// The first append-only backup does not wait for the lock of a prune, which has not listed that backup.
func TestPruneStopsWhenTheModeChanges(t *testing.T) {
	r := newRig(t)
	r.backUp()
	r.backUp()
	r.options.AppendOnly = true
	pruner := New(&beforePutStore{r.store, func() { must(r.Create(t.Context(), r, r.options)) }}, r)
	_, err := pruner.Prune(t.Context(), keepLast)
	r.restorable()
	r.refused(err, errs.Busy, "append-only")
}
