package objects

import (
	"context"
	"slices"
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/unum-os/unum/internal/auth/principal"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/multiraft"
	"github.com/unum-os/unum/internal/cluster/state"
)

var counters = Store[int]{Kind: state.BackupObject, ReadOp: "read counter"}

// replica is the real state machine without Raft.
type replica struct {
	t     *testing.T
	batch *pebble.Batch
	seq   uint64
	acts  []string // of the proposed changes
}

func newReplica(t *testing.T) *replica {
	db, err := pebble.Open("", &pebble.Options{FS: vfs.NewMem()})
	if err != nil {
		t.Fatal(err)
	}
	r := &replica{t: t, batch: db.NewIndexedBatch()}
	t.Cleanup(func() { r.batch.Close(); db.Close() })
	r.apply(state.Command{Init: &state.Init{ClusterID: [16]byte{1}, Name: "unum", CACert: []byte("cert"), Hostname: "a", Addr: "a:7400", Key: state.KeyHash{1}, Now: 1}})
	r.apply(state.Command{UpdateMember: &state.UpdateMember{Node: 1, Rules: state.ObjectRules}})
	return r
}

func (r *replica) view() state.View { return state.NewView(r.batch, multiraft.NewSpace(1)) }

func (r *replica) current() (state.View, error) { return r.view(), nil }

func (r *replica) do(_ context.Context, c state.Command) (*state.Result, error) {
	if r.seq++; c.Object != nil {
		r.acts = append(r.acts, c.Object.Act)
	}
	c.Who, c.Client, c.Seq, c.Acked = principal.Of(1), 1, r.seq, r.seq
	res := new(state.Machine).ApplyTo(r.batch, multiraft.NewSpace(1), r.seq, wire.MustMarshal(c))
	return res, res.Refusal.Error("", "")
}

func (r *replica) check(err error) {
	r.t.Helper()
	if err != nil {
		r.t.Fatal(err)
	}
}

func (r *replica) apply(c state.Command) {
	r.t.Helper()
	_, err := r.do(r.t.Context(), c)
	r.check(err)
}

func (r *replica) get(name string) Record[int] {
	r.t.Helper()
	got, err := counters.Get(r.view(), name)
	r.check(err)
	return got
}

func (r *replica) set(name string, value int) Record[int] {
	r.t.Helper()
	record := r.get(name)
	record.Value = value
	r.check(counters.Put(r.t.Context(), r.do, "set", &record))
	return record
}

func TestChangesAreConditional(t *testing.T) {
	r := newReplica(t)
	missing := r.get("b")
	if missing != (Record[int]{Name: "b"}) {
		t.Errorf("a missing object reads as %+v", missing)
	}
	outdated, b, a := r.set("b", 1), r.set("b", 2), r.set("a", 3)
	for _, record := range []Record[int]{missing, outdated} {
		if err := counters.Put(t.Context(), r.do, "", &record); !IsConflict(err) {
			t.Errorf("put %+v: %v", record, err)
		}
		if err := counters.Delete(t.Context(), r.do, "", &record); !IsConflict(err) {
			t.Errorf("delete %+v: %v", record, err)
		}
	}
	if all, err := counters.List(r.view()); err != nil || !slices.Equal(all, []Record[int]{a, b}) {
		t.Errorf("listed %+v, %v; want %+v and %+v", all, err, a, b)
	}
	r.check(counters.Delete(t.Context(), r.do, "delete", &b))
	if got := r.get("b"); got != missing || b.Mod != 0 {
		t.Errorf("after the deletion of %+v: %+v", b, got)
	}
	if want := []string{"set", "set", "set", "", "", "", "", "delete"}; !slices.Equal(r.acts, want) {
		t.Errorf("audit texts %q, want %q", r.acts, want)
	}
	if err := counters.Delete(t.Context(), r.do, "", &b); !errs.Has(err, errs.NotFound) {
		t.Errorf("second deletion: %v", err)
	}
}

func TestUnreadableValue(t *testing.T) {
	r := newReplica(t)
	r.set("a", 1)
	r.apply(state.ObjectCommand(state.ObjectChange{Object: state.Object{Kind: counters.Kind, Name: "bad", Value: []byte{0xff}}}))
	if all, err := counters.List(r.view()); all != nil || !errs.Has(err, errs.Corrupt) || !strings.HasPrefix(err.Error(), "read counter bad: ") {
		t.Errorf("listed %+v, %v", all, err)
	}
	if err := counters.Update(t.Context(), r.do, "", "bad", r.current, func(*int) error { return nil }); !errs.Has(err, errs.Corrupt) {
		t.Errorf("update: %v", err)
	}
	bad, err := Store[int]{Kind: counters.Kind}.Get(r.view(), "bad")
	if !errs.Has(err, errs.Corrupt) || strings.Contains(err.Error(), "bad") {
		t.Errorf("without ReadOp: %v", err)
	}
	r.check(counters.Delete(t.Context(), r.do, "", &bad))
}

func TestUpdateKeepsConcurrentChanges(t *testing.T) {
	r := newReplica(t)
	var read []int
	r.check(counters.Update(t.Context(), r.do, "add", "a", r.current, func(n *int) error {
		if read = append(read, *n); len(read) <= 2 { // somebody else first creates the object, and then changes it
			r.set("a", *n+10)
		}
		*n++
		return nil
	}))
	if got := r.get("a").Value; got != 21 || !slices.Equal(read, []int{0, 10, 20}) || r.acts[len(r.acts)-1] != "add" {
		t.Errorf("stored %d after reading %v; audit texts %q", got, read, r.acts)
	}
}

func TestRetryRepeatsOnlyConflictsOfProposals(t *testing.T) {
	missing := &state.ObjectChange{Object: state.Object{Kind: counters.Kind, Name: "a"}, Delete: true}
	for name, c := range map[string]struct {
		change    *state.ObjectChange
		err       error
		want      errs.Class
		proposals int
	}{
		"no change":        {},
		"prepare refuses":  {change: missing, err: errs.Exists.Err(), want: errs.Exists},
		"proposal refused": {change: missing, want: errs.NotFound, proposals: 1},
	} {
		r, calls := newReplica(t), 0
		err := Retry(t.Context(), r.do, func() (*state.ObjectChange, error) {
			if calls++; calls > 1 {
				t.Fatalf("%s: prepared again", name)
			}
			return c.change, c.err
		})
		if (err == nil) != (c.want == 0) || err != nil && !errs.Has(err, c.want) || len(r.acts) != c.proposals {
			t.Errorf("%s: %v after %d proposals", name, err, len(r.acts))
		}
	}
}
