package reconciler

import (
	"context"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/metric"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/multiraft"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/cluster/voters"
)

const (
	// writerLag is how far a writer's replica may lag and still get the leadership. The volume's users wait while it catches up.
	writerLag = 500 * time.Millisecond
	// offerLimit bounds an offer of a leadership. The sessions that were checked before it must still be responsive.
	offerLimit = 500 * time.Millisecond
	// forgetEvery is how often the records of volumes that have become idle are dropped.
	forgetEvery = time.Minute
)

// methodOffer asks a volume's main writer whether it can lead: leadOffer -> leadAcceptance.
const methodOffer = "node.offer-lead"

type leadOffer struct {
	Group     ids.Group     `cbor:"1,keyasint"`
	Doublings int           `cbor:"2,keyasint,omitempty"` // see voters.Affinity
	SyncTime  time.Duration `cbor:"3,keyasint,omitempty"` // of the leader's log
}

type leadAcceptance struct {
	Doublings int `cbor:"1,keyasint,omitempty"`
}

// writerFollower moves the leadership of volumes to their main writers, by the rules of voters.Affinity.
type writerFollower struct {
	rc *Reconciler

	done, refused, failed atomic.Uint64

	mu      sync.Mutex                     // a leaf
	records map[ids.Group]*voters.Affinity // only of volumes that were busy lately
}

// update calls f with a volume's record.
func (wf *writerFollower) update(g ids.Group, f func(a *voters.Affinity, now clock.Instant)) {
	wf.mu.Lock()
	defer wf.mu.Unlock()
	a, now := wf.records[g], clock.Now()
	if a == nil {
		a = new(voters.Affinity)
	}
	if f(a, now); !a.Forgettable(now) {
		wf.records[g] = a
	}
}

// keeps reports whether this node should go on leading a volume, because it is the main writer.
func (wf *writerFollower) keeps(g ids.Group) bool {
	wf.mu.Lock()
	defer wf.mu.Unlock()
	a := wf.records[g]
	return a != nil && a.Keeps(clock.Now())
}

// run samples the commits and moves leaders until ctx ends.
func (wf *writerFollower) run(ctx context.Context) {
	cfg := &wf.rc.cfg
	sampled, forgot := clock.Now(), clock.Now()
	for clock.Sleep(ctx, voters.SampleEvery) {
		span := clock.Now().Sub(sampled)
		sampled = sampled.Add(span)
		var moves sync.WaitGroup
		started := 0
		for g, commits := range cfg.Servers.TakeCommits() {
			wf.update(g, func(a *voters.Affinity, _ clock.Instant) {
				if to := a.Observe(cfg.Self, sampled, span, commits); to != 0 && cfg.Catalog.KeepsFiles(to) && started < stepsAtOnce {
					started++
					moves.Go(func() { wf.move(ctx, g, to) })
				}
			})
		}
		moves.Wait()
		if sampled.Sub(forgot) >= forgetEvery {
			forgot = sampled
			wf.forgetIdle(sampled)
		}
	}
}

func (wf *writerFollower) forgetIdle(now clock.Instant) {
	wf.mu.Lock()
	defer wf.mu.Unlock()
	had := len(wf.records)
	if maps.DeleteFunc(wf.records, func(_ ids.Group, a *voters.Affinity) bool { return a.Forgettable(now) }); len(wf.records) < had {
		wf.rc.spread.due.Store(true)
	}
}

// move hands a volume to its main writer, if that would hold up nobody and the writer accepts.
func (wf *writerFollower) move(ctx context.Context, id ids.Group, to ids.Node) {
	cfg := &wf.rc.cfg
	g := cfg.Replicas.Host().Group(id)
	if g == nil || !slices.Contains(g.Status().Voters, to) {
		wf.update(id, func(a *voters.Affinity, _ clock.Instant) { a.Refused(to) })
		return
	}
	log := cfg.Log.With("group", uint64(id), "to", to.String())
	if err := wf.checkHandOver(g.Status(), to); err != nil {
		log.Debug("a volume's leadership cannot move to its main writer yet", "err", err)
		return
	}
	if err := wf.offer(ctx, id, to); err != nil {
		wf.refused.Add(1)
		log.Debug("a volume's main writer has not accepted its leadership", "err", err)
		return
	}
	err := g.TransferLeadership(ctx, to)
	if err == nil {
		wf.done.Add(1)
	} else {
		wf.failed.Add(1)
	}
	log.Info("transferring a volume's leadership to its main writer", "err", err)
}

// checkHandOver returns why a group's leadership should not move to a voter at this moment, or nil.
func (wf *writerFollower) checkHandOver(st multiraft.Status, to ids.Node) error {
	cfg := &wf.rc.cfg
	id, _ := st.Group.Volume()
	if v, listed := cfg.Replicas.Record(id); !listed || len(v.Placement.Target) > 0 || st.Joint || sendsSnapshot(st) {
		return errs.E(errs.Busy, "", "", "the volume's replicas are changing")
	}
	if p := st.Progress[to]; p.State != "replicate" || p.Lag >= writerLag {
		return errs.E(errs.Busy, "", "", "the writer's replica lags")
	}
	return cfg.Servers.CheckHandOver(st.Group)
}

// offer asks a node to lead, and records the answer.
func (wf *writerFollower) offer(ctx context.Context, g ids.Group, to ids.Node) error {
	cfg := &wf.rc.cfg
	ctx, cancel := context.WithTimeout(ctx, offerLimit)
	defer cancel()
	q, r := leadOffer{Group: g, SyncTime: cfg.Replicas.Host().SyncTime()}, leadAcceptance{}
	wf.update(g, func(a *voters.Affinity, now clock.Instant) { q.Doublings = a.Doublings(now) })
	_, err := cfg.RPC.Call(ctx, to, methodOffer, q, nil, &r)
	wf.update(g, func(a *voters.Affinity, now clock.Instant) {
		if err != nil {
			a.Refused(to)
		} else {
			a.Moved(now, r.Doublings, false) // also if the transfer fails, which costs a longer pause
		}
	})
	return err
}

func (wf *writerFollower) serveOffer(ctx context.Context, from ids.Node, req, _ []byte) (any, []byte, error) {
	var q leadOffer
	if err := wire.Unmarshal(req, &q); err != nil {
		return nil, nil, err
	}
	host := wf.rc.cfg.Replicas.Host()
	g := host.Group(q.Group)
	if g == nil || g.Status().Leader != from {
		return nil, nil, errs.E(errs.NotLeader, "", "", "%v does not lead group %d, as far as this node knows", from, q.Group)
	}
	if own := host.SyncTime(); !voters.DiskKeepsUp(own, q.SyncTime) {
		return nil, nil, errs.E(errs.Busy, "", "", "a sync of this node's log takes %v, and %v on the leader", own, q.SyncTime)
	}
	if err := wf.checkFitToLead(); err != nil {
		return nil, nil, err
	}
	if _, err := g.ReadIndex(ctx); err != nil { // what is applied now need not be applied during the pause
		return nil, nil, err
	}
	var r leadAcceptance
	wf.update(q.Group, func(a *voters.Affinity, now clock.Instant) {
		r.Doublings = a.Doublings(now)
		a.Moved(now, q.Doublings, true)
	})
	return r, nil, nil
}

// checkFitToLead returns why this node may soon have to give a leadership up again, or nil.
func (wf *writerFollower) checkFitToLead() error {
	cfg := &wf.rc.cfg
	why := ""
	switch m := cfg.Catalog.Known()[cfg.Self]; {
	case !m.Keeps() || m.State != state.Active:
		why = "is no active storage node"
	case cfg.Tracker.InMaintenance(cfg.Self):
		why = "is in maintenance"
	case cfg.Catalog.Drained(cfg.Self):
		why = "is drained"
	case wf.rc.declinesLeaderships() || cfg.Stopping() || cfg.Catalog.Resting(cfg.Self):
		why = "is about to stop"
	default:
		return cfg.CheckHealth()
	}
	return errs.E(errs.Busy, "", "", "%v %s", cfg.Self, why)
}

// Collectors returns the metrics of a storage node's Reconciler.
func (rc *Reconciler) Collectors() []prometheus.Collector {
	wf := rc.writers
	return []prometheus.Collector{
		metric.Counters("unum_group_writer_transfers_total", "Offers of a volume's leadership that this node made to its main writer, by outcome: done, refused, failed.", "outcome",
			func(yield func(string, float64)) {
				yield("done", float64(wf.done.Load()))
				yield("refused", float64(wf.refused.Load()))
				yield("failed", float64(wf.failed.Load()))
			}),
	}
}
