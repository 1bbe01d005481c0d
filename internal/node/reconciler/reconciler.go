package reconciler

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/notify"
	"github.com/unum-os/unum/internal/cluster/leader"
	"github.com/unum-os/unum/internal/cluster/rpc"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/cluster/stateclient"
	"github.com/unum-os/unum/internal/cluster/voters"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/member/access"
	"github.com/unum-os/unum/internal/member/catalog"
	"github.com/unum-os/unum/internal/member/datadir"
	"github.com/unum-os/unum/internal/member/members"
	"github.com/unum-os/unum/internal/member/recovery"
	"github.com/unum-os/unum/internal/member/replicas"
	"github.com/unum-os/unum/internal/node/leave"
)

// Config holds the dependencies of a Reconciler.
type Config struct {
	Self        ids.Node
	Role        state.Role
	Log         *slog.Logger
	Dir         datadir.Dir
	RPC         *rpc.Endpoint
	State       *stateclient.Client
	Catalog     *catalog.Catalog
	Replicas    *replicas.Set
	Tracker     *members.Tracker
	Addresses   *members.Addresses
	Authority   *access.Authority
	Certificate *access.Certificate
	Recoverer   *recovery.Recoverer
	Leaver      *leave.Leaver
	Wake        notify.Signal // triggers a pass

	// Only a server node needs these.
	Servers     *server.Servers
	Stopping    func() bool  // whether the daemon has begun to stop
	CheckHealth func() error // returns a condition that makes this node a bad leader
}

// Reconciler is the loop that moves the cluster towards its desired state.
type Reconciler struct {
	cfg Config

	declining atomic.Int64 // the clock.Instant until which this node wants no leaderships

	removed atomic.Pointer[error]

	passed notify.Signal // wakes the leader's round
	plans  notify.Signal // wakes the placement of volumes
	moves  notify.Signal // wakes runMoves

	mu     sync.Mutex             // only pass writes silent, so it reads without the lock
	silent map[ids.Node]time.Time // since when a member has been unresponsive

	plan    planner // only the leader's round uses it
	spread  spreader
	writers *writerFollower

	// Only pass uses these.
	asked       time.Time // last membership check
	seatChecked time.Time
}

// New creates the Reconciler.
func New(cfg Config) *Reconciler {
	rc := &Reconciler{cfg: cfg, passed: notify.NewSignal(), plans: notify.NewSignal(), moves: notify.NewSignal(), silent: map[ids.Node]time.Time{}}
	rc.writers = &writerFollower{rc: rc, records: map[ids.Group]*voters.Affinity{}}
	cfg.RPC.Handle(methodLed, rc.serveLed)
	if cfg.Role == state.RoleStore {
		cfg.RPC.Handle(methodOffer, rc.writers.serveOffer)
	}
	return rc
}

// Removed returns the other nodes' refusal if this node is no longer a member, and otherwise nil.
func (rc *Reconciler) Removed() error {
	if err := rc.removed.Load(); err != nil {
		return *err
	}
	return nil
}

const (
	// tickEvery is the interval between passes when nothing wakes the reconciler.
	tickEvery = time.Second
	// busyPause is the interval between passes while a change is underway.
	busyPause = 50 * time.Millisecond
)

// Run reconciles every second and on every wake-up, until ctx ends. It fails only if a replica is damaged.
func (rc *Reconciler) Run(ctx context.Context) (damage error) {
	tick := time.NewTicker(tickEvery)
	defer tick.Stop()
	var alone sync.WaitGroup
	var failure error
	ctx, cancel := context.WithCancel(ctx)
	defer func() {
		cancel()
		if alone.Wait(); failure != nil {
			damage = rc.cfg.Dir.Damaged(datadir.DirGroups, failure)
		}
	}()
	alone.Go(func() { rc.cfg.Recoverer.RunWithout(ctx) })
	if rc.cfg.Role != state.RoleClient {
		alone.Go(func() { failure = rc.cfg.Replicas.Follow(ctx); cancel() })
	}
	if rc.cfg.Role == state.RoleStore {
		alone.Go(func() {
			rc.cfg.State.Loops().Run(ctx, leader.Loop{Name: "members", Wake: rc.passed, Begin: func(*sync.WaitGroup) leader.Round { return rc.leaderRound }})
		})
		alone.Go(func() {
			rc.cfg.State.Loops().Run(ctx, leader.Loop{Name: "volume placement", Wake: rc.plans, Begin: func(*sync.WaitGroup) leader.Round { return (&volumePlanner{rc: rc}).round }})
		})
		alone.Go(func() { rc.runMoves(ctx) })
		alone.Go(func() { rc.writers.run(ctx) })
	}
	for ctx.Err() == nil {
		if rc.pass(ctx) {
			clock.Sleep(ctx, busyPause)
			continue
		}
		select {
		case <-ctx.Done():
		case <-tick.C:
		case <-rc.cfg.Wake:
		}
	}
	return nil
}

// pass does what is due, and reports whether more may be due soon.
func (rc *Reconciler) pass(ctx context.Context) bool {
	rc.cfg.Certificate.RenewIfDue(ctx)
	rc.cfg.Addresses.Record(ctx)
	rc.cfg.Authority.Reconcile(ctx)
	if time.Since(rc.seatChecked) >= tickEvery {
		rc.cfg.Leaver.CheckSeat(ctx)
		rc.seatChecked = time.Now()
	}
	current := rc.cfg.Catalog.Members()
	rc.mu.Lock()
	for _, m := range current {
		if m.ID == rc.cfg.Self || rc.cfg.Tracker.Alive(m.ID) {
			delete(rc.silent, m.ID)
		} else if rc.silent[m.ID].IsZero() {
			rc.silent[m.ID] = time.Now()
		}
	}
	rc.mu.Unlock()
	rc.plans.Notify()
	rc.moves.Notify()
	defer rc.passed.Notify()
	rc.checkMembership(ctx, current)
	if rc.cfg.Role == state.RoleClient || !rc.cfg.State.Group().IsLeader() {
		return false
	}
	g := rc.cfg.State.Group()
	candidates := rc.candidates(current)
	for i := range candidates { // a node needs the cluster state to hand its volumes over
		c := &candidates[i]
		c.Leaving = c.Leaving && !rc.hasVolumes(c.ID)
	}
	done, err := rc.takeStep(ctx, g, rc.nextStep(g.Status(), &state.Placement{}, candidates))
	if err != nil && ctx.Err() == nil {
		rc.cfg.Log.Debug("voters not changed yet", "group", uint64(g.ID()), "err", err)
	}
	return !done
}

// checkMembership asks the join endpoints whether this node was removed, because peers close its connections
// without a reason. It asks soon if a member refuses it, even if others answer, since lost nodes that return
// after a recovery hear each other. Otherwise it asks after hearing from no member for the grace period.
func (rc *Reconciler) checkMembership(ctx context.Context, current []state.Member) {
	others, wait, heard := 0, time.Duration(0), false
	var refusing []string // their addresses
	for _, m := range current {
		if m.ID == rc.cfg.Self {
			continue
		}
		others++
		heard = heard || rc.silent[m.ID].IsZero()
		wait = max(wait, rc.cfg.Tracker.Grace-time.Since(rc.silent[m.ID]))
		if f, failing := rc.cfg.RPC.Failing(m.ID); failing && f.Refused() && !rc.silent[m.ID].IsZero() {
			refusing = append(refusing, rc.cfg.Addresses.Resolve(m.ID)...)
		}
	}
	if heard && len(refusing) == 0 {
		rc.removed.Store(nil)
		return
	}
	again := rc.cfg.Tracker.Grace
	if len(refusing) > 0 && rc.removed.Load() == nil {
		wait, again = 0, min(again, members.SeedEvery)
	}
	if others == 0 || wait > 0 || time.Since(rc.asked) < again {
		return
	}
	doors := refusing
	if !heard {
		doors = rc.cfg.Addresses.JoinEndpoints()
	}
	ctx, cancel := context.WithTimeout(ctx, access.ProbeLimit)
	defer cancel()
	err := rc.cfg.Certificate.CheckMembership(ctx, doors)
	rc.asked = time.Now()
	if (errs.Has(err, errs.Unauthorized) || errs.Has(err, errs.Stale)) && rc.removed.Swap(&err) == nil {
		rc.cfg.Log.Error("this node is no longer a member", "err", err)
	}
}

// silentSince returns since when a member has been unresponsive, or the zero time.
func (rc *Reconciler) silentSince(n ids.Node) time.Time {
	rc.mu.Lock()
	defer rc.mu.Unlock()
	return rc.silent[n]
}

// leaderRound admits members and plans the block placement.
func (rc *Reconciler) leaderRound(ctx context.Context) (leader.Pace, error) {
	err := rc.admit(ctx, rc.cfg.Catalog.Members())
	return leader.Pace{Wait: tickEvery}, errors.Join(err, rc.planPlacement(ctx, rc.cfg.Catalog.Members()))
}

// admit activates the joining members that have their replicas.
func (rc *Reconciler) admit(ctx context.Context, current []state.Member) (failure error) {
	for _, m := range current {
		if m.State != state.Joining || m.Role != state.RoleClient && !rc.cfg.Replicas.HaveMember(m.ID) {
			continue
		}
		if _, err := rc.cfg.State.Do(ctx, state.Command{UpdateMember: &state.UpdateMember{Node: m.ID, State: state.Active}}); err != nil {
			failure = errs.Wrap(err, "admit", m.ID.String())
		}
	}
	return failure
}
