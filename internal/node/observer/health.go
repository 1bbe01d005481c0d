package observer

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/cluster/events"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/member/health"
	"github.com/unum-os/unum/internal/node/monitor"
)

const (
	// healthEvery is how often the leader asks the nodes for their conditions, and askLimit how long it waits for them.
	healthEvery = 5 * time.Second
	askLimit    = 3 * time.Second
	// raiseAfter is how long a condition must last before it is reported. It exceeds an election and a failover.
	raiseAfter = 15 * time.Second
	// clearAfter is how long a condition must be absent before its end is reported. That time doubles whenever the
	// condition returns, up to longestClear, and starts again once it has been absent for twice longestClear.
	clearAfter   = 15 * time.Second
	longestClear = 30 * time.Minute
	// maxOpen bounds the conditions that are reported at a time. Further ones wait.
	maxOpen = 128
	// maxSubject bounds a condition's subject, and maxRecalled the text that its end repeats, in bytes.
	maxSubject  = 200
	maxRecalled = 200
)

// survey is the health of the whole cluster.
type survey struct {
	now        time.Duration // monotonic
	wall       int64
	conditions []health.Condition // the most severe first; several nodes may report the same
	unanswered []string           // node IDs
}

func (o *Observer) health() look {
	d := damper{}
	return func(ctx context.Context, memo events.Memo) (events.Batch, events.Memo) {
		return d.step(o.survey(ctx), memo)
	}
}

func (o *Observer) survey(ctx context.Context) (s survey) {
	ctx, cancel := context.WithTimeout(ctx, askLimit)
	defer cancel()
	nodes := slices.DeleteFunc(o.cfg.Catalog.Members(), func(m state.Member) bool { return m.Role == state.RoleClient })
	answers, answered := make([][]health.Condition, len(nodes)), make([]bool, len(nodes))
	var wg sync.WaitGroup
	for i, m := range nodes {
		if o.cfg.Tracker.Alive(m.ID) {
			wg.Go(func() {
				_, err := o.cfg.RPC.Call(ctx, m.ID, monitor.MethodConditions, nil, nil, &answers[i])
				answered[i] = err == nil
			})
		}
	}
	wg.Wait()
	for i, m := range nodes {
		if answered[i] {
			s.conditions = append(s.conditions, answers[i][:min(len(answers[i]), maxOpen)]...)
		} else {
			s.unanswered = append(s.unanswered, m.ID.String())
		}
	}
	health.Sort(s.conditions)
	s.now, s.wall = clock.Now().Sub(0), o.cfg.Clock.Wall().UnixNano()
	return s
}

type conditionKey struct{ code, subject string }

// trend is the recent past of one condition.
type trend struct {
	present bool
	since   time.Duration // when present last changed
	open    bool          // in the memo
	hold    time.Duration // how long it must be absent to end
}

// damper decides which changes of health last long enough to be reported.
type damper map[conditionKey]*trend

// observe returns for how long a condition has been present, or absent.
func (d damper) observe(k conditionKey, present, open bool, now time.Duration) time.Duration {
	t := cmp.Or(d[k], &trend{present: present, since: now})
	if d[k] = t; t.present != present {
		t.present, t.since = present, now
	}
	if open && !t.open {
		t.hold = min(max(2*t.hold, clearAfter), longestClear)
	}
	t.open = open
	return now - t.since
}

// step reports at most events.MaxDistinct changes, so that none are merged. The rest follows in the next step.
func (d damper) step(s survey, memo events.Memo) (b events.Batch, next events.Memo) {
	present, done := map[conditionKey]bool{}, map[conditionKey]bool{}
	for _, c := range s.conditions {
		present[keyOf(c)] = true
	}
	for _, e := range memo.Open {
		k := conditionKey{e.Code, e.Subject}
		done[k] = true
		holds := present[k] || s.hides(k)
		if lasted := d.observe(k, holds, true, s.now); holds || lasted < d[k].hold || len(b) == events.MaxDistinct {
			next.Open = append(next.Open, e)
		} else {
			end := max(s.wall-int64(lasted), e.Time)
			e.Kind, e.Time, e.Duration, e.Text = events.HealthCleared, end, time.Duration(end-e.Time), "resolved, was: "+e.Text
			b.Add(e)
		}
	}
	for _, c := range s.conditions {
		k := keyOf(c)
		if done[k] || c.Severity != health.Error && c.Severity != health.Warning {
			continue
		}
		done[k] = true
		if lasted := d.observe(k, true, false, s.now); lasted >= raiseAfter && len(b) < events.MaxDistinct && len(next.Open) < maxOpen {
			e := events.Event{Kind: events.HealthRaised, Time: s.wall - int64(lasted), Code: k.code, Subject: k.subject, Severity: string(c.Severity), Text: c.Text}
			b.Add(e)
			e.Text = state.Cut(e.Text, maxRecalled)
			next.Open = append(next.Open, e)
		}
	}
	maps.DeleteFunc(d, func(k conditionKey, t *trend) bool {
		return !done[k] && (t.hold == 0 || d.observe(k, false, false, s.now) > 2*longestClear)
	})
	return b, next
}

func keyOf(c health.Condition) conditionKey {
	return conditionKey{state.Cut(string(c.Code), maxSubject), state.Cut(c.Subject, maxSubject)}
}

// hides reports whether a condition is about a node that has not answered. A full disk does not end with its node.
func (s *survey) hides(k conditionKey) bool {
	words := strings.FieldsFunc(k.subject, func(r rune) bool { return strings.ContainsRune(" ,:", r) })
	return k.code != string(health.MemberDead) && slices.ContainsFunc(words, func(w string) bool { return slices.Contains(s.unanswered, w) })
}
