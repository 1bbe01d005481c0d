package server

import (
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/change"
)

// A restored job gets no event that it has read on node 2, whether that node reports before the watch or after it.
func TestReadEventsAreNotRaisedAgain(t *testing.T) {
	l, ss, _ := leads(t, &client{}, 0)
	l.over = true // no filters are sent
	const own, shared, dir = 5, 6, 9
	from := clock.Now()
	stays := []change.Stay{{Node: 2, From: from, To: from + 10}}
	cases := []struct {
		node   ids.Node
		event  change.Event
		raised bool
	}{
		{2, change.Event{Name: "read", Ino: own, At: from + 5, Local: true}, false},
		{2, change.Event{Name: "before the stay", Ino: own, At: from - 1, Local: true}, true},
		{2, change.Event{Name: "after the freeze", Ino: own, At: from + 11, Local: true}, true},
		{2, change.Event{Name: "by a gateway", Ino: own, At: from + 5}, true},
		{3, change.Event{Name: "elsewhere", Ino: own, At: from + 5, Local: true}, true},
		{2, change.Event{Name: "for another watcher", Ino: shared, At: from + 5, Local: true}, true},
	}
	q := WatchRequest{Caller: Caller{Session: ss.id}, Stream: 1,
		Add: []Watch{{Ino: own, Age: time.Minute, Again: true, Stays: stays}, {Ino: shared, Age: time.Minute, Again: true}}}
	for q.Seq = 1; q.Seq <= 2; q.Seq, q.Ack, q.Add = q.Seq+1, q.Seq, nil {
		want := map[string]bool{}
		for _, c := range cases {
			c.event.Kind, c.event.Dir, want[c.event.Name] = change.Attrib, dir, c.raised
			l.watches.add(change.Report{Session: ids.Session(20 + c.node), Node: c.node, Skew: clock.Now().Sub(from), Data: change.Encode([]change.Event{c.event})})
		}
		r, err := l.watches.serve(t.Context(), &q, func(all []change.Event) ([]change.Event, error) { return all, nil })
		events, bad := change.Decode(r.Events)
		if err != nil || bad != nil || len(events) != len(cases) {
			t.Fatalf("request %d: %+v, %v, %v", q.Seq, events, err, bad)
		}
		for _, e := range events {
			if e.Local == want[e.Name] {
				t.Errorf("request %d: the event %q is raised: %v", q.Seq, e.Name, !e.Local)
			}
		}
	}
}
