package leave

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/cluster/stateclient"
	"github.com/unum-os/unum/internal/fs/client"
	"github.com/unum-os/unum/internal/job/agent"
	"github.com/unum-os/unum/internal/job/dispatch"
	"github.com/unum-os/unum/internal/job/home"
	"github.com/unum-os/unum/internal/member/access"
	"github.com/unum-os/unum/internal/member/catalog"
	"github.com/unum-os/unum/internal/member/members"
	"github.com/unum-os/unum/internal/member/recovery"
	"github.com/unum-os/unum/internal/member/replicas"
	"github.com/unum-os/unum/internal/store/block"
	"github.com/unum-os/unum/internal/volume/volumes"
)

// Config holds the dependencies of a Leaver.
type Config struct {
	Self        ids.Node
	Role        state.Role
	Log         *slog.Logger
	State       *stateclient.Client
	Catalog     *catalog.Catalog
	Replicas    *replicas.Set
	Tracker     *members.Tracker
	Addresses   *members.Addresses
	Authority   *access.Authority
	Certificate *access.Certificate
	Callers     *access.Callers
	Layout      *volumes.Layout
	Stop        func(error)  // stops the daemon, with a cause
	CheckSent   func() error // fails while offline changes are unsent, or files unpublished

	// These are nil unless this is a storage node.
	Journals  *block.Journals
	Collector *block.Collector
	Files     *client.Tree
	Registry  *dispatch.Registry
	Manager   *agent.Manager
	Home      *home.Home
	Drainer   *dispatch.Drainer

	FlushRemote func(context.Context) error // for the volumes of other sites
	Borrowers   func() []ids.Node           // see hostfs.Server.Borrowers
}

// Leaver takes this node out of the cluster, and removes other nodes.
type Leaver struct {
	cfg Config

	// FlushLimit bounds the last flush. Only tests change it.
	FlushLimit time.Duration

	attempts  attempts
	caughtUp  sync.Map                        // the keepers that have been told to read all volumes, since this node stopped accepting blocks
	fenced    atomic.Bool                     // the volumes refuse new references to the blocks that this node has accepted
	stripes   atomic.Pointer[block.Unsettled] // what the last check of this attempt has left; nil before the first
	committed atomic.Bool
	left      atomic.Bool // the cluster state has recorded it
	failure   error       // set by RunFlush and RunRecord, which stop one after the other
}

// New creates the Leaver.
func New(cfg Config) *Leaver { return &Leaver{cfg: cfg, FlushLimit: defaultFlushLimit} }

// Underway reports whether the node is leaving, or stopping because it has left.
func (lv *Leaver) Underway() bool { return lv.attempts.underway() }

// Commit makes the node leave the cluster when its daemon stops.
func (lv *Leaver) Commit() { lv.committed.Store(true) }

// Committed reports whether Commit was called.
func (lv *Leaver) Committed() bool { return lv.committed.Load() }

// Outcome reports, after the daemon's parts have stopped, whether the node has left, or why leaving failed.
func (lv *Leaver) Outcome() (left bool, err error) { return lv.left.Load(), lv.failure }

// errLeft ends a node that has left.
var errLeft = errors.New("this node is leaving the cluster")

// defaultFlushLimit bounds a leaving node's last flush and job reports.
const defaultFlushLimit = 20 * time.Second

// Leave takes this node out of the cluster. It migrates its jobs or waits for them, waits until other nodes have
// its votes and data, and then stops the daemon. It calls progress whenever the reason for waiting changes. If
// all callers give up, or the cluster state does not answer, the node stays. The last storage node is refused
// with class Invalid.
func (lv *Leaver) Leave(ctx context.Context, progress func(string)) error {
	if err := cmp.Or(lv.cfg.Replicas.Contradiction(), lv.cfg.CheckSent()); err != nil { // leaving deletes the data
		return errs.Wrap(err, "leave the cluster", lv.cfg.Self.String())
	}
	if narrow := lv.cfg.Layout.Narrow(lv.cfg.Self); len(narrow) > 0 && lv.cfg.Catalog.KeepsFiles(lv.cfg.Self) {
		return errs.E(errs.Invalid, "leave the cluster", lv.cfg.Self.String(), "without this node, %v", narrow[0]).
			WithRemedy("add a storage node first (unum token), or choose a narrower layout or none: unum volume set %s --ec none", narrow[0].Volume)
	}
	return lv.attempts.join(ctx, lv.leave, progress)
}

func (lv *Leaver) leave(ctx context.Context, say func(string)) error {
	if lv.cfg.Drainer != nil {
		lv.cfg.Drainer.Evacuate(ctx, say)
	}
	if err := lv.SetState(ctx, state.Leaving); err != nil {
		if ctx.Err() != nil { // it may have been done
			return lv.Stay(ctx, interrupted("for the cluster to record the request"))
		}
		if stateclient.Retryable(err) { // it may be done yet
			return lv.Stay(ctx, err)
		}
		if !errs.Has(err, errs.Unauthorized) {
			return err
		}
		// Nobody hears it. It may have left already, and been cut off before it had
		// forgotten: then the rest is done now.
		if was := lv.cfg.Certificate.CheckMembership(ctx, lv.cfg.Addresses.JoinEndpoints()); !errs.Has(was, errs.Stale) {
			return errors.Join(was, err)
		}
		say("this node has already left and is stopping")
		lv.left.Store(true)
		lv.cfg.Stop(errLeft)
		return nil
	}
	unseated := false
	why := "for an answer"
	for {
		now, err := lv.Blocker(ctx, &unseated)
		switch {
		case err == nil && now == "":
			say("nothing is left to do: this node is stopping" + lv.outputs())
			lv.Commit()
			lv.cfg.Stop(errLeft)
			return nil
		case err == nil:
			why = now
		case ctx.Err() == nil: // else it was interrupted while it waited for what it had said
			why = "for an answer: " + errs.Line(err)
		}
		if ctx.Err() != nil {
			return lv.Stay(ctx, interrupted(why))
		}
		say("waiting " + why)
		clock.Sleep(ctx, 200*time.Millisecond)
	}
}

// outputs says where what detached commands have printed here is, when the node has left.
func (lv *Leaver) outputs() string {
	if lv.cfg.Manager == nil { // a witness runs none
		return ""
	}
	dir := lv.cfg.Manager.Outputs()
	if dir == "" {
		return ""
	}
	return "; the output of detached jobs that ran here is now in " + dir + ", and unum logs shows only the replicated last part of it"
}

// stateLimit bounds the command that records that this node stays or has left.
const stateLimit = 10 * time.Second

// interrupted is why a node stays for which nobody waits any more.
func interrupted(why string) error {
	return errs.E(errs.Interrupted, "", "", "interrupted while waiting %s; the node stays in the cluster", why)
}

// Stay withdraws the request to leave, and returns why, wrapped.
func (lv *Leaver) Stay(ctx context.Context, why error) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), stateLimit)
	defer cancel()
	if err := lv.SetState(ctx, state.Active); err != nil {
		return errs.E(errs.ClassOf(err), "stay in the cluster", lv.cfg.Self.String(), "the node may still be marked as leaving: %w", err)
	}
	lv.cfg.Layout.SetUnseated(nil)
	return errs.Wrap(why, "leave the cluster", lv.cfg.Self.String())
}

// Endangered names the volumes whose content may depend on a member and on nodes that are down, or returns "".
func (lv *Leaver) Endangered(p ids.Node) string {
	known := lv.cfg.Catalog.Known()
	if !known[p].State.Belongs() || !lv.cfg.Catalog.KeepsFiles(p) {
		return ""
	}
	return lv.cfg.Catalog.Endangered(func(n ids.Node) bool { return n != p && known[n].State.Belongs() && lv.cfg.Tracker.Alive(n) })
}

// Remove removes another node permanently. Data that only that node had is lost. Errors: NotFound; Busy if it is
// alive and force is not set; Invalid for the last storage node; Permission if the caller is not an
// administrator.
func (lv *Leaver) Remove(ctx context.Context, p ids.Node, force bool) error {
	m, ok := lv.cfg.Catalog.Known()[p]
	switch {
	case !ok:
		return errs.E(errs.NotFound, "remove node", p.String(), "there is no such node").WithRemedy("unum nodes")
	case p == lv.cfg.Self:
		return errs.E(errs.Invalid, "remove node", p.String(), "it is this node").WithRemedy("unum leave")
	case m.State.Belongs() && lv.cfg.Tracker.Alive(p) && !force:
		return errs.E(errs.Busy, "remove node", p.String(), "it is alive").
			WithRemedy("unum leave, on %s; or use --force, after which the node can never return", m.Hostname)
	}
	for g, voters := range lv.cfg.Replicas.Voters() { // the change that takes its vote away needs the others' majority of all
		live := 0
		for _, v := range voters {
			if v != p && lv.cfg.Tracker.Alive(v) {
				live++
			}
		}
		needed := slices.Contains(voters, p) || g == ids.RecordGroup && len(voters) > 0
		if m.State.Belongs() && needed && live*2 <= len(voters) {
			lost := []ids.Node{p}
			for _, o := range lv.cfg.Catalog.Members() {
				if o.Role != state.RoleClient && !lv.cfg.Tracker.Alive(o.ID) {
					lost = append(lost, o.ID)
				}
			}
			return errs.E(errs.NoQuorum, "remove node", p.String(), "without it, %d of %d voters of group %d are alive: too few to remove it", live, len(voters), g).
				WithRemedy("start the missing nodes; or, if they are lost permanently and stay off: %s", recovery.Command(lost))
		}
	}
	_, err := lv.cfg.Callers.Do(ctx, state.Command{UpdateMember: &state.UpdateMember{Node: p, State: state.Removed}})
	return err
}

// SetState records this node's membership state.
func (lv *Leaver) SetState(ctx context.Context, s state.State) error {
	_, err := lv.cfg.State.Do(ctx, state.Command{UpdateMember: &state.UpdateMember{Node: lv.cfg.Self, State: s}})
	return err
}

// RunFlush waits for ctx to end. On a committed node it then flushes the last writes and reports the last jobs.
func (lv *Leaver) RunFlush(ctx context.Context) error {
	<-ctx.Done()
	if !lv.committed.Load() {
		return nil
	}
	lctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), lv.FlushLimit)
	defer cancel()
	for {
		err := lv.cfg.Files.Settle(lctx)
		if len(lv.cfg.Registry.Outbox.List()) > 0 {
			err = errors.Join(err, lv.cfg.Registry.Outbox.Run(ctx)) // ctx is over: one attempt
		}
		if left := len(lv.cfg.Registry.Outbox.List()); left > 0 {
			err = errors.Join(err, errs.E(errs.Unavailable, "update the cluster state", "", "the exit of %d jobs has not been recorded", left))
		}
		if err == nil {
			return nil
		}
		if lctx.Err() != nil {
			lv.failure = errs.E(errs.ClassOf(err), "leave the cluster", lv.cfg.Self.String(), "not all of the node's data has reached the other nodes: %w", err).
				WithRemedy("unum up, then unum leave again")
			return nil
		}
		clock.Sleep(lctx, 100*time.Millisecond)
	}
}

// RunRecord waits for ctx to end. On a committed node it then records that the node has left.
func (lv *Leaver) RunRecord(ctx context.Context) error {
	<-ctx.Done()
	if !lv.committed.Load() || lv.failure != nil {
		return nil
	}
	sctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), stateLimit)
	defer cancel()
	err := lv.SetState(sctx, state.Left)
	if errs.Has(err, errs.Unauthorized) && errs.Has(lv.cfg.Certificate.CheckMembership(sctx, lv.cfg.Addresses.JoinEndpoints()), errs.Stale) {
		err = nil // it was heard, and the answer was lost
	}
	if err != nil {
		lv.failure = errs.E(errs.ClassOf(err), "leave the cluster", lv.cfg.Self.String(), "the cluster has not recorded that the node left: %w", err).
			WithRemedy("unum up, then unum leave again")
		return nil
	}
	lv.left.Store(true)
	return nil
}
