package alert

import (
	"context"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/cluster/events"
	"github.com/unum-os/unum/internal/member/health"
)

// quorumGrace is how long a node must lack a quorum before it says so without a leader.
const quorumGrace = 30 * time.Second

// watchQuorum reports a loss of quorum, which no leader can. Of the storage nodes that still hear each other, the one
// with the lowest ID sends one message to each alert that its replica has.
func (s *Service) watchQuorum(ctx context.Context) {
	for clock.Sleep(ctx, roundEvery) {
		if !s.cfg.HasQuorum() {
			s.reportOutage(ctx)
		}
	}
}

func (s *Service) reportOutage(ctx context.Context) {
	began, awake := clock.Now(), clock.Awake()
	var b events.Batch
	b.Add(events.Event{Kind: events.HealthRaised, Time: s.cfg.Clock.Wall().UnixNano(), Node: s.cfg.Self, Code: string(health.NoQuorum),
		Severity: string(health.Error), Subject: s.cfg.Self.String(), Text: s.cfg.NodeName(s.cfg.Self) + " reaches no majority of the voters"})
	known, long := deliveries{}, false
	for clock.Sleep(ctx, roundEvery) && !s.cfg.HasQuorum() {
		long = clock.Awake().Sub(awake) >= quorumGrace
		if live := s.cfg.LiveStores(); long && len(live) > 0 && slices.Min(live) == s.cfg.Self {
			s.sendOnce(ctx, &known, b)
		}
	}
	// The end goes through the history. A new leader adds it in any case, for an outage that no message could leave.
	tell := long && s.cfg.State.Group().IsLeader()
	for _, d := range known {
		tell = tell || d.seq > 0
	}
	if e := b[0]; tell && ctx.Err() == nil {
		e.Kind, e.Time, e.Duration, e.Text = events.HealthCleared, 0, clock.Now().Sub(began), "resolved, was: "+e.Text
		s.cfg.Recorder.Record(e)
	}
}

func (s *Service) sendOnce(ctx context.Context, known *deliveries, b events.Batch) {
	all, err := store.List(s.cfg.State.View())
	if err == nil {
		err = known.each(all, func(a *alert, d *delivery) error {
			if d.seq > 0 || !d.due() {
				return nil
			}
			if err := s.send(ctx, a, b); err != nil {
				d.failed()
				return err
			}
			d.seq = 1
			return nil
		})
	}
	if err != nil {
		s.cfg.Log.Warn("cannot report the loss of quorum yet", "err", err)
	}
}
