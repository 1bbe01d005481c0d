package reconciler

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/backoff"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/multiraft"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/cluster/voters"
)

// stepsAtOnce is how many volumes a leader changes concurrently.
const stepsAtOnce = 16

// mover takes the volumes that this node leads towards their placements. Only runMoves uses it.
type mover struct {
	rc         *Reconciler
	version    uint64 // of the catalog's volumes
	candidates []candidate
	due        map[ids.Volume]attempt
	running    map[ids.Volume]bool
}

// attempt says when a volume is to be looked at.
type attempt struct {
	at     time.Time
	pauses backoff.Backoff // before the attempts that follow
}

// firstAttempt returns an attempt that is due at once.
func firstAttempt() attempt { return attempt{pauses: backoff.New(busyPause, tickEvery/2)} }

// after returns the attempt that follows one that had to wait.
func (a attempt) after() attempt {
	a.at = time.Now().Add(a.pauses.Next())
	return a
}

// runMoves runs the mover until ctx ends.
func (rc *Reconciler) runMoves(ctx context.Context) {
	type result struct {
		volume ids.Volume
		next   *attempt // nil: it is finished
	}
	mv := &mover{rc: rc, due: map[ids.Volume]attempt{}, running: map[ids.Volume]bool{}}
	results := make(chan result, stepsAtOnce)
	var workers sync.WaitGroup
	defer workers.Wait()
	for ctx.Err() == nil {
		mv.collect()
		for v, a := range mv.due {
			if len(mv.running) == stepsAtOnce {
				break
			}
			if g := mv.ready(v, a); g != nil {
				mv.running[v] = true
				workers.Go(func() { results <- result{v, rc.move(ctx, g, a)} })
			}
		}
		if len(mv.running) == 0 {
			rc.spread.start(ctx, rc, &workers)
		}
		var again <-chan time.Time
		if len(mv.due) > 0 {
			again = time.After(busyPause)
		}
		select {
		case <-ctx.Done():
		case <-rc.moves:
		case <-again:
		case r := <-results:
			delete(mv.running, r.volume)
			if _, changed := mv.due[r.volume]; !changed && r.next != nil {
				mv.due[r.volume] = *r.next
			}
		}
	}
}

// collect marks the volumes as due that a change may concern.
func (mv *mover) collect() {
	mark := func(g *multiraft.Group) {
		if g == nil || !g.IsLeader() {
			return
		}
		if v, is := g.ID().Volume(); is {
			mv.due[v] = firstAttempt()
		}
	}
	cfg := &mv.rc.cfg
	for _, g := range cfg.Replicas.TakeChanged() {
		mark(g)
		mv.rc.spread.due.Store(true)
	}
	changed, version, all := cfg.Catalog.VolumesChanged(mv.version)
	for _, v := range changed {
		mark(cfg.Replicas.Host().Group(v.Group()))
	}
	candidates := mv.rc.candidates(cfg.Catalog.Members())
	if all || !slices.Equal(candidates, mv.candidates) {
		for _, g := range cfg.Replicas.All() {
			mark(g)
		}
		mv.rc.spread.due.Store(true)
	}
	mv.version, mv.candidates = version, candidates
}

// ready returns a due volume's group if there is something to do now. It judges by the catalog, and wakes no group.
func (mv *mover) ready(v ids.Volume, a attempt) *multiraft.Group {
	if mv.running[v] || time.Now().Before(a.at) {
		return nil
	}
	delete(mv.due, v)
	g := mv.rc.cfg.Replicas.Host().Group(v.Group())
	x, listed := mv.rc.cfg.Replicas.Record(v)
	if g == nil || !listed || !g.IsLeader() {
		return nil
	}
	switch step := mv.rc.nextStep(g.Status(), &x.Placement, mv.candidates); {
	case step.Kind != voters.Nothing:
		return g
	case step.Why != "":
		mv.due[v] = a.after()
	case len(x.Placement.Target) > 0:
		return g
	}
	return nil
}

// move takes one step of a volume's move, and returns when to look at it again, or nil.
func (rc *Reconciler) move(ctx context.Context, g *multiraft.Group, a attempt) *attempt {
	done, err := rc.stepVolume(ctx, g)
	if done {
		return nil
	}
	if err == nil {
		return new(firstAttempt())
	}
	if ctx.Err() == nil {
		rc.cfg.Log.Debug("voters not changed yet", "group", uint64(g.ID()), "err", err)
	}
	return new(a.after())
}

func (rc *Reconciler) stepVolume(ctx context.Context, g *multiraft.Group) (done bool, _ error) {
	ctx, cancel := context.WithTimeout(ctx, stepLimit)
	defer cancel()
	id, _ := g.ID().Volume()
	term := g.Status().Term
	v, err := rc.cfg.Replicas.Placement(ctx, id)
	if err != nil {
		return errs.Has(err, errs.NotFound), err
	}
	st, p := g.Status(), &v.Placement
	if st.Role != multiraft.Leader || st.Term != term { // another leader may have finished a later move
		return false, nil
	}
	candidates := rc.candidates(rc.cfg.Catalog.Members())
	if done, err := rc.takeStep(ctx, g, rc.nextStep(st, p, candidates)); !done || len(p.Target) == 0 {
		return done, err
	}
	proof, err := g.Prove(ctx)
	if err != nil {
		return false, err
	}
	if proof.Term != term || !slices.Equal(proof.Voters, p.Target) || len(proof.Learners) > 0 {
		return false, errs.E(errs.Busy, "move volume", v.Name, "its replicas are still changing")
	}
	_, err = rc.cfg.State.Do(ctx, state.PlacingCommand(state.Placing{Volume: id, Epoch: p.Epoch, Term: proof.Term, Index: proof.Index}))
	if err == nil {
		rc.cfg.Log.Info("volume moved", "volume", v.Name, "from", p.Voters, "to", p.Target)
	}
	return err == nil, err
}
