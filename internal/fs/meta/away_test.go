package meta

import (
	"encoding/hex"
	"testing"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
)

// A fence that is committed while its node returns must reach that node.
func TestFencesMustBeAcknowledged(t *testing.T) {
	r := newReplica(t)
	open := &OpenSession{Node: 9, Nonce: 1}
	id := r.apply(Command{Open: open}).Session
	fence := func(job ids.Job, want errs.Class) uint64 {
		t.Helper()
		res := r.apply(Command{Rules: Rules, FenceJob: &FenceJob{Node: 9, Job: job, UpTo: 1}})
		if errs.Class(res.Err) != want {
			t.Fatalf("fence of job %d: %+v", job, res)
		}
		return res.Index
	}
	fence(1, errs.Busy)
	r.apply(Command{Away: &Away{Session: id}})
	first, second := fence(1, 0), fence(2, 0)
	for _, c := range []Command{{Back: id, Heard: first}, {Open: open, Heard: first}} {
		if res := r.apply(c); res.Session != 0 || res.Fences == nil || !res.Fences.Has(1, 1) || !res.Fences.Has(2, 1) || res.Fences.Has(2, 2) {
			t.Errorf("%+v has not heard of the second fence: %+v", c, res)
		}
	}
	r.apply(Command{Back: id, Heard: second})
	fence(3, errs.Busy)
	if res := r.apply(Command{Open: open}); res.Session != id {
		t.Errorf("the fences stay after their acknowledgement: %+v", res)
	}
}

func TestFenceFormat(t *testing.T) {
	for want, v := range map[string]any{
		"a11819a301010281020303":   Command{Take: &Take{Session: 1, Inos: []ids.Inode{2}, Loss: Unlocked}},
		"a1181aa3010102020303":     Command{FenceJob: &FenceJob{Node: 1, Job: 2, UpTo: 3}},
		"a30b01181b02181c03":       Command{Back: 1, Heard: 2, At: 3},
		"a201040281a3010102020303": Fences{Index: 4, Jobs: []FenceJob{{Node: 1, Job: 2, UpTo: 3}}},
	} {
		if got := hex.EncodeToString(wire.MustMarshal(v)); got != want {
			t.Errorf("%+v is encoded as %s, want %s", v, got, want)
		}
	}
}
