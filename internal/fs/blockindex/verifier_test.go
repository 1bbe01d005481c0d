package blockindex

import (
	"context"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/store/claims/claimdb"
)

// noDisks is the claimdb.Mirror of a node without pieces.
type noDisks struct{}

func (noDisks) Read() ([][]byte, error) { return nil, nil }
func (noDisks) Write([]byte) error      { return nil }

// The verifier paces itself and resumes after a restart. It distrusts an index that has lost a block until that is
// rebuilt, also across a power loss, and does not rebuild a second time in vain.
func TestVerifier(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const poll, every = 10 * time.Second, 2 * time.Minute
		r := newReplica(t)
		var steps, rebuilds atomic.Int64
		var leaderless atomic.Bool
		var vf *Verifier
		mem, stop := disk.NewMem(), func() {}
		restart := func(on *disk.Mem) {
			stop()
			db, err := claimdb.Open(claimdb.Config{FS: on, Dir: "/claims", Generation: noDisks{}})
			if err != nil {
				t.Fatal(err)
			}
			vf, err = NewVerifier(VerifierConfig{Log: slog.New(slog.DiscardHandler), DB: db,
				Replicas: func() []ids.Volume { return []ids.Volume{0} },
				View:     func(_ ids.Volume, f func(meta.View) error) error { steps.Add(1); return f(r.view) },
				Rebuild: func(context.Context, ids.Volume) error {
					if leaderless.Load() {
						return errs.NoQuorum.Err()
					}
					rebuilds.Add(1)
					r.apply(meta.Command{Index: &meta.IndexCommand{Rebuild: true}})
					return nil
				}})
			if err != nil {
				t.Fatal(err)
			}
			vf.poll, vf.every = poll, every
			ctx, cancel := context.WithCancel(t.Context())
			var wg sync.WaitGroup
			wg.Go(func() { vf.Run(ctx) })
			mem, stop = on, func() { cancel(); wg.Wait(); db.Close() }
		}
		defer func() { stop() }()
		after := func(d time.Duration, trusted bool, wantRebuilds int64) {
			t.Helper()
			time.Sleep(d)
			synctest.Wait()
			if err := vf.Trust(0); (err == nil) != trusted || rebuilds.Load() != wantRebuilds {
				t.Fatalf("after %d rebuilds: %v", rebuilds.Load(), err)
			}
		}
		last := r.names[len(r.names)-1]
		lose := func() {
			key := r.space.Key([]byte{'R'}, last[:])
			if err := r.db.DeleteRange(key, append(slices.Clone(key), 0xff), pebble.NoSync); err != nil {
				t.Fatal(err)
			}
		}
		build := func() {
			for r.apply(meta.Command{Index: &meta.IndexCommand{}}).Due&meta.ChoreIndex != 0 {
			}
		}

		restart(mem)
		if after(poll+verifyPause*3/2, true, 0); steps.Load() != 2 {
			t.Errorf("%d steps in one and a half pauses", steps.Load())
		}
		restart(mem)
		if after(every/2, true, 0); steps.Load() != int64(len(r.names)/verifyKeys+1) {
			t.Errorf("%d steps for %d extents", steps.Load(), len(r.names))
		}

		lose()
		leaderless.Store(true)
		after(every, false, 0)
		restart(mem.Crash(0))
		after(3*rebuildPoll, false, 0)
		leaderless.Store(false)
		after(3*rebuildPoll, false, 1)
		build()
		lose()
		after(3*poll, false, 1)
		r.apply(meta.Command{Index: &meta.IndexCommand{Rebuild: true}}) // unum fsck --repair
		build()
		after(2*poll, true, 1)
		if a, err := References(r.view, []ids.BlockName{last}); err != nil || !a.Referenced[0] {
			t.Errorf("%+v, %v", a, err)
		}
	})
}
