package repo

import (
	"context"
	"io"
	"slices"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/unum-os/unum/internal/backup/dest"
	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/base/errs"
)

// withThreeBackups runs f in virtual time, with the IDs of the two backups that keepLast removes.
func withThreeBackups(t *testing.T, f func(r *rig, old []string)) {
	r := newRig(t)
	r.options.FullEvery = 2
	old := []string{r.backUp().ID, r.backUp().ID}
	r.backUp()
	synctest.Test(t, func(t *testing.T) { r.T = t; f(r, old) })
}

var keepLast = PruneOptions{Keep: Retention{Last: 1}}

func (r *rig) prunes(want ...string) {
	r.Helper()
	if removed, err := New(r.store, r).Prune(r.Context(), keepLast); err != nil || !slices.Equal(removed, want) {
		r.Errorf("removed %v, want %v: %v", removed, want, err)
	}
}

func TestPruneSparesABackupThatIsRestored(t *testing.T) {
	withThreeBackups(t, func(r *rig, old []string) {
		b := must(r.Open(r.Context(), old[1], nil))
		must(r.Verify(r.Context(), b.ID, nil))
		time.Sleep(time.Hour)
		_, err := r.Prune(r.Context(), PruneOptions{Remove: old})
		r.refused(err, errs.Busy, b.ID)
		r.prunes(old[0])
		must(io.ReadAll(b.ReadChain(r.Context(), b.Volumes[0], 0))) // begins with the removed backup's archive
		killed := r.disk.Clone()
		b.Close()
		for _, d := range []*disk.Mem{r.disk, killed} {
			r.insert(d)
			if r.prunes(old[1]); strings.Contains(strings.Join(r.objects(""), " "), ".active") {
				r.Errorf("left: %v", r.objects(""))
			}
		}
	})
}

// slowStore takes an hour to read a part, or to delete a manifest.
type slowStore struct{ dest.Store }

func (s slowStore) Get(ctx context.Context, name string, limit int64) ([]byte, error) {
	if strings.HasSuffix(name, ".part") {
		time.Sleep(time.Hour)
	}
	return s.Store.Get(ctx, name, limit)
}

func (s slowStore) Delete(ctx context.Context, name string) error {
	if strings.HasPrefix(name, manifestDir) {
		time.Sleep(time.Hour)
	}
	return s.Store.Delete(ctx, name)
}

func TestPruneSparesBackupsThatAreVerified(t *testing.T) {
	withThreeBackups(t, func(r *rig, old []string) {
		time.AfterFunc(time.Minute, func() { r.prunes() })
		slow := New(slowStore{r.store}, r)
		slow.frameSize = r.frameSize
		for _, s := range must(slow.Verify(r.Context(), "", nil)) {
			if s.Problem != nil {
				r.Error(s.Problem)
			}
		}
		r.prunes(old...)
	})
}

func TestRestoreDoesNotBeginWhatPruneHasChosen(t *testing.T) {
	withThreeBackups(t, func(r *rig, old []string) {
		go func() { must(New(slowStore{r.store}, r).Prune(r.Context(), keepLast)) }()
		synctest.Wait()
		killed := r.disk.Clone()
		_, err := r.Open(r.Context(), old[1], nil)
		r.refused(err, errs.NotFound, "no backup")
		synctest.Wait()
		r.insert(killed)
		r.restorable(old...)
	})
}

func TestRestoreFromAReadOnlyDestination(t *testing.T) {
	withThreeBackups(t, func(r *rig, old []string) {
		r.use(disk.NewFailing(r.disk, disk.Fault{At: 1, Err: syscall.EROFS}), "/repo")
		r.restorable(old...)
		if check(must(r.Verify(r.Context(), "", nil))[0].Problem); !strings.Contains(r.notes, "do not prune") {
			r.Errorf("no warning in %q", r.notes)
		}
	})
}
