package observer

import (
	"context"
	"fmt"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/units"
	"github.com/unum-os/unum/internal/cluster/events"
	"github.com/unum-os/unum/internal/member/health"
	"github.com/unum-os/unum/internal/member/members"
)

const (
	// leastOutage is the shortest stall or loss of quorum that is reported. It exceeds an election.
	leastOutage = 3 * time.Second
	// repairQuiet is how long no block must have been fetched before a repair is reported as complete.
	repairQuiet = 10 * time.Second
	// repairEvery is the least time between two such reports, because a busy node fetches a few late copies all the time.
	repairEvery = 5 * time.Minute
)

// HasQuorum reports whether this node knows a leader of the cluster state, and hears a majority of its voters.
func (o *Observer) HasQuorum() bool {
	st, alive := o.cfg.State.Group().Status(), 0
	if st.Leader == o.cfg.Self {
		return true
	}
	for _, v := range st.Voters { // a replica without a vote never forgets its leader
		if o.cfg.Tracker.Alive(v) {
			alive++
		}
	}
	return st.Leader != 0 && 2*alive > len(st.Voters)
}

// sample is this node at one moment.
type sample struct {
	now, awake time.Duration // monotonic; awake omits stalls
	wall       int64
	quorum     bool
	excused    bool // it has just started, or sleeps to save power
	lost       int  // sets of changes
	missing    int  // copies of blocks
	repaired   repairs
}

type repairs struct{ copies, bytes, damaged uint64 }

func (o *Observer) sample() sample {
	totals := o.cfg.Repair.Totals()
	return sample{now: clock.Now().Sub(0), awake: clock.Awake().Sub(0), wall: o.cfg.Clock.Wall().UnixNano(), quorum: o.HasQuorum(),
		excused: o.cfg.Tracker.Uptime() < members.Settling || o.cfg.Catalog.Resting(o.cfg.Self),
		lost:    o.cfg.Lost.Summary().Alarming, missing: o.cfg.Repair.Missing(), repaired: repairs{totals.Pieces, totals.Bytes, totals.Damaged}}
}

func (o *Observer) watchSelf(ctx context.Context) {
	w := selfWatch{record: o.cfg.Recorder.Record, last: o.sample()}
	for clock.Sleep(ctx, lookEvery) {
		w.step(o.cfg.Catalog.Name(o.cfg.Self), o.sample())
	}
}

// selfWatch finds the events in a node's samples.
type selfWatch struct {
	record func(events.Event)
	last   sample

	cut     *sample // the first without a quorum
	toldCut bool

	toldRepairs repairs
	repairsDue  time.Duration
}

func (w *selfWatch) step(name string, s sample) {
	if stall := s.now - s.awake - (w.last.now - w.last.awake); stall >= leastOutage && !w.last.excused && !s.excused {
		w.record(events.Event{Kind: events.NodeStalled, Time: s.wall - int64(stall), Duration: stall, Text: "the daemon of " + name + " was stopped, suspended or starved of CPU"})
	}
	if s.lost > w.last.lost {
		w.record(events.Event{Kind: events.ChangesLost, Severity: string(health.Warning), Text: "changes made on " + name + " did not reach the shared file system; unum lost list shows them there"})
	}
	w.quorum(name, s)
	w.repairs(name, s)
	w.last = s
}

func (w *selfWatch) quorum(name string, s sample) {
	switch {
	case s.quorum:
		if w.toldCut {
			w.record(events.Event{Kind: events.QuorumBack, Duration: s.now - w.cut.now, Text: name + " reaches a majority again"})
		}
		w.cut, w.toldCut = nil, false
	case w.cut == nil:
		w.cut = &s
	case !w.toldCut && !s.excused && s.awake-w.cut.awake >= leastOutage:
		w.toldCut = true
		w.record(events.Event{Kind: events.QuorumLost, Time: w.cut.wall, Text: name + " reaches no majority of the voters"})
	}
}

func (w *selfWatch) repairs(name string, s sample) {
	if s.repaired != w.last.repaired {
		w.repairsDue = max(w.repairsDue, s.now+repairQuiet)
	}
	r, told := s.repaired, w.toldRepairs
	if r.copies == told.copies || s.now < w.repairsDue {
		return
	}
	w.record(events.Event{Kind: events.BlocksRepaired, Text: fmt.Sprintf("%s has restored block copies: %d (%s), damaged: %d, still missing: %d",
		name, r.copies-told.copies, units.Bytes(r.bytes-told.bytes), r.damaged-told.damaged, s.missing)})
	w.toldRepairs, w.repairsDue = r, s.now+repairEvery
}
