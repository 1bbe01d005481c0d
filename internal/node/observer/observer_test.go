package observer

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/cluster/events"
	"github.com/unum-os/unum/internal/member/health"
)

func describe(e events.Event) string {
	return fmt.Sprint(e.Kind, " ", time.Duration(e.Time), " ", e.Duration)
}

func TestHealthIsDamped(t *testing.T) {
	var memo events.Memo
	var now time.Duration
	d := damper{}
	run := func(lasts time.Duration, s survey) (told []string) {
		for end := now + lasts; now < end; now += healthEvery {
			var b events.Batch
			s.now, s.wall = now, int64(now)
			b, memo = d.step(s, memo)
			for _, e := range b {
				told = append(told, describe(e))
			}
		}
		return told
	}
	want := func(what string, got []string, want ...string) {
		if !slices.Equal(got, want) {
			t.Errorf("%s: %q, want %q", what, got, want)
		}
	}
	low := health.Condition{Code: health.DiskLow, Severity: health.Warning, Subject: "n2"}
	bad, good := survey{conditions: []health.Condition{low, low}}, survey{conditions: []health.Condition{{Code: health.TwoNodes, Severity: health.Info}}}
	want("a short condition", append(run(10*time.Second, bad), run(50*time.Second, good)...))
	want("a long one", run(time.Minute, bad), "health-raised 1m0s 0s")
	d = damper{}
	want("a new leader", run(time.Minute, bad))
	want("its node is down", run(time.Minute, survey{unanswered: []string{"n2"}}))
	want("its end", run(time.Minute, good), "health-cleared 4m0s 3m0s")
	n := 0
	for range 100 {
		n += len(run(time.Minute, bad)) + len(run(time.Minute, good))
	}
	if n != 3 || len(run(2*time.Hour, good)) != 1 || len(d) != 0 {
		t.Errorf("flapping made %d events, and left %v", n, d)
	}
	for i := range 2 * maxOpen {
		low.Subject = fmt.Sprint(i)
		bad.conditions = append(bad.conditions, low)
	}
	if raised, cleared := len(run(time.Hour, bad)), len(run(time.Hour, good)); raised != maxOpen || cleared != maxOpen {
		t.Errorf("of many conditions, %d were raised and %d cleared", raised, cleared)
	}
}

func TestOwnTrouble(t *testing.T) {
	var got []string
	var s sample
	w := selfWatch{record: func(e events.Event) { got = append(got, describe(e)) }}
	run := func(seconds int, quorum bool) {
		for s.quorum = quorum; seconds > 0; seconds-- {
			s.wall = int64(s.now)
			w.step("n1", s)
			s.now, s.awake = s.now+time.Second, s.awake+time.Second
		}
	}
	run(2, false) // an election
	run(8, true)
	run(20, false)
	run(10, true)
	s.now += 7 * time.Second
	s.lost++
	for range 100 {
		s.repaired.copies++
		run(1, true)
	}
	run(1000, true)
	if want := []string{"quorum-lost 10s 0s", "quorum-back 0s 20s", "node-stalled 40s 7s", "changes-lost 0s 0s", "blocks-repaired 0s 0s"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}
