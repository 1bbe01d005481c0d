package events

import (
	"bytes"
	"context"
	"encoding/hex"
	"fmt"
	"log/slog"
	"reflect"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/unum-os/unum/internal/auth/principal"
	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/state"
)

// replica is the real state machine without Raft.
type replica struct {
	cut, mute atomic.Bool // commands, or their answers, are lost
	commands  atomic.Uint64

	mu sync.Mutex
	db *pebble.DB
	m  state.Machine
}

func (r *replica) Key(parts ...[]byte) []byte { return append([]byte("G"), bytes.Join(parts, nil)...) }

func (r *replica) Snapshot(f func(state.View) error) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	return f(state.NewView(r.db, r))
}

func (r *replica) Do(_ context.Context, c state.Command) (*state.Result, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.cut.Load() {
		return nil, context.DeadlineExceeded
	}
	n, b := r.commands.Add(1), r.db.NewIndexedBatch()
	c.Who, c.Client, c.Seq, c.Acked = principal.Of(1), 1, n, n
	res := r.m.ApplyTo(b, r, n, wire.MustMarshal(c))
	if b.Commit(pebble.NoSync) != nil || r.mute.Load() {
		return nil, context.DeadlineExceeded
	}
	return res, res.Refusal.Error("", "")
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func newReplica(t *testing.T) *replica {
	r := &replica{db: must(pebble.Open("", &pebble.Options{FS: vfs.NewMem(), FormatMajorVersion: pebble.FormatNewest}))}
	t.Cleanup(func() { r.db.Close() })
	must(r.Do(t.Context(), state.Command{Init: &state.Init{ClusterID: [16]byte{1}, Name: "unum", CACert: []byte("cert"), Hostname: "a", Addr: "a:7400", Key: state.KeyHash{1}, Now: 1}}))
	must(r.Do(t.Context(), state.Command{UpdateMember: &state.UpdateMember{Node: 1, Rules: state.ObjectRules}}))
	return r
}

func (r *replica) record(t *testing.T, fs disk.FS) (_ *Recorder, stop func()) {
	rec := NewRecorder(RecorderConfig{Self: 1, Log: slog.New(slog.DiscardHandler), Clock: clock.Real, History: NewLog(r), FS: fs, Path: "/events"})
	ctx, cancel := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	wg.Go(func() { rec.Run(ctx) })
	stop = func() { cancel(); wg.Wait() }
	t.Cleanup(stop)
	return rec, stop
}

func TestStorm(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newReplica(t)
		rec, _ := r.record(t, disk.NewMem())
		rec.Record(Event{Kind: QuorumLost})
		time.Sleep(time.Minute)
		before := r.commands.Load()
		storm := func() {
			for job := range ids.Job(1000) {
				rec.Record(Event{Kind: JobFrozen, Jobs: []ids.Job{job}, Text: fmt.Sprint("cause ", job)})
			}
			time.Sleep(time.Minute)
		}
		storm()
		time.Sleep(time.Hour)
		named := 0
		for _, e := range must(rec.After(Freezes, 0)) {
			named += len(e.Jobs)
		}
		if n := r.commands.Load() - before; n != 1 || named != 1000 {
			t.Errorf("a storm and an idle hour took %d commands, and name %d jobs", n, named)
		}
		for range 99 {
			storm()
		}
		kept := must(rec.After(Freezes, 0))
		if first, last := kept[0].Seq, kept[len(kept)-1].Seq; first == 1 || last != 100*(MaxDistinct+1) || len(kept) != int(last-first+1) {
			t.Errorf("%d events are kept, from %d to %d", len(kept), first, last)
		}
		if len(must(rec.After(Outages, 0))) != 1 {
			t.Error("the storms have evicted the outage")
		}
	})
}

func TestEventOfCutOffNodeArrivesOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, fs, then := newReplica(t), disk.NewMem(), time.Now().UnixNano()
		r.cut.Store(true)
		rec, stop := r.record(t, fs)
		rec.Record(Event{Kind: QuorumLost})
		want := func(seq uint64) {
			t.Helper()
			time.Sleep(time.Minute)
			if got := must(rec.After(Outages, 0)); len(got) != 1 || got[0].Time != then || got[0].Seq != seq {
				t.Errorf("got %+v", got)
			}
		}
		want(0)
		stop()
		r.cut.Store(false)
		r.mute.Store(true)
		rec, _ = r.record(t, fs)
		want(1)
	})
}

func TestFormerLeaderCannotAppend(t *testing.T) {
	l := NewLog(newReplica(t))
	large := Batch{{Text: string(make([]byte, pageBytes/2))}}
	for i := range uint64(3 * ringPages) { // on new, open and reused pages
		ring := must(l.Read(Restarts))
		if err := l.Append(t.Context(), &ring, large, Memo{Revision: i + 1}); err != nil || ring.Memo.Revision != i {
			t.Fatalf("append %d after %+v: %v", i, ring.Memo, err)
		}
		if err := l.Append(t.Context(), &ring, Batch{{}}, Memo{}); !errs.Has(err, errs.Stale) {
			t.Fatalf("append %d, again: %v", i, err)
		}
	}
}

func TestStoredPage(t *testing.T) {
	const stored = "a401070281ae01616b0202030304810405617306617407070861700909" + "0a61630b61650c0c0d0d0e0e03a201050281a101616f04f5"
	want := page{Number: 7, Events: []Event{{"k", 2, 3, []ids.Job{4}, "s", "t", 7, "p", 9, "c", "e", 12, 13, 14}}, Memo: Memo{5, []Event{{Kind: "o"}}}, Closed: true}
	var got page
	if err := wire.Unmarshal(must(hex.DecodeString(stored)), &got); err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v, %v", got, err)
	}
}
