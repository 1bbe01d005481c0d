package home

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/backoff"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/migrate"
	"github.com/unum-os/unum/internal/job/proto"
)

const (
	// drainMoves is how many jobs a drain moves at a time: more would only stand still for longer.
	drainMoves = 3
	// drainLook is the pause between two looks of a drain at the jobs of its node.
	drainLook = 250 * time.Millisecond
	// drainFirst is the pause before a drain tries again a job that did not move. It doubles up to
	// drainMost: what holds a job may pass at any time.
	drainFirst = 500 * time.Millisecond
	drainMost  = 30 * time.Second
	// drainTries is after how many failed moves a drain says that a job stays; after half as many
	// if the job itself is the reason.
	drainTries = 4
	// drainGrace is how long a job that a drain ends has between TERM and KILL.
	drainGrace = 10 * time.Second
	// drainReplace is how long a drain waits for a service to replace a replica before it says that the replica stays.
	drainReplace = 45 * time.Second
	// drainSilence is how long a node that is drained may not answer: its daemon may start anew.
	drainSilence = 20 * time.Second
)

// Drain says how the jobs of a node are to be got off it. That no more come is the caller's to see to.
type Drain struct {
	Node   ids.Node
	Reason string  // for unum why
	Spare  ids.Job // is left alone
	// Timeout is for how long moves are begun and jobs are waited for; 0: without end.
	Timeout time.Duration
	// Kill ends what is left after Timeout, or without one when all that can move has.
	Kill bool
	// Going says that the node is about to go. Nobody waits for what cannot move or comes later,
	// and what was typed there and is attached stays: it would end with its home.
	Going bool
	// Tied has jobs move too that may miss their machine: it is that or their end. Jobs that depend on its files still stay,
	// because a job that has lost them may succeed with a wrong result.
	Tied bool
	// Yield has the node kill the jobs that then run again elsewhere; for Kill.
	Yield func(context.Context) error
	// YieldJob does that for one job, which runs on another node with this one's files.
	YieldJob func(context.Context, *jobstate.Job) error
	// Allocations returns the queued jobs that have an allocation on the node, and Release ends the run of one, for Kill.
	// Both may be nil.
	Allocations func() ([]jobstate.Job, error)
	Release     func(context.Context, ids.Job) error
	// Say is told a line for each thing that happens, by the caller's goroutine.
	Say func(string)
}

// administers reports whether the job looks like root's work on one machine, which it must not go on
// with on another.
func administers(r *jobstate.Job) bool {
	return proto.SentByRoot(r) && !(&jobapi.Program{Cwd: r.Spec.Cwd}).InTree()
}

// evacuee is a job as a drain knows it.
type evacuee struct {
	rec     jobstate.Job
	tries   int
	pauses  backoff.Backoff
	next    time.Time // of the next try
	moving  bool
	moved   bool      // by this drain, and not seen since
	stays   bool      // that was said
	termed  time.Time // when it was told to end
	doubt   error     // of a move after which it may be nowhere
	why     string    // its last move has failed
	spared  bool
	present bool // at the last look
	holds   bool // it has an allocation on the node, and runs on another
}

// outcome is how a move of a drain has ended.
type outcome struct {
	e     *evacuee
	moved migrate.Moved
	err   error
}

// draining is a drain under way. All but the moves is done by one goroutine.
type draining struct {
	Drain
	h      *Home
	jobs   []*evacuee // by id
	looked bool
	moves  int   // under way
	lost   error // of the last job that may be
	done   chan outcome
	wg     sync.WaitGroup
}

// Drain moves the jobs of a node to others, and waits for the end of those that cannot move, or
// ends them. It returns those that are still there when it gives up. A move that has begun goes
// on without it. If a job may have been lost in its move, the error of that is returned too.
func (h *Home) Drain(ctx context.Context, wish Drain) (left []ids.Job, err error) {
	d := &draining{Drain: wish, h: h, done: make(chan outcome, drainMoves)}
	ctx, cancel := context.WithCancel(ctx)
	defer d.wg.Wait()
	defer cancel()
	for began, heard := time.Now(), time.Now(); ; {
		if err := d.look(ctx); err == nil {
			heard = time.Now()
			late := d.Timeout > 0 && heard.Sub(began) >= d.Timeout
			left, settled := d.left()
			switch {
			case len(left) == 0 && d.moves == 0, late && !d.Kill, settled && d.Going:
				for _, e := range d.jobs {
					if e.present && !e.spared && e.why != "" {
						d.stay(e, e.why)
					}
				}
				return left, d.lost
			case d.Kill && (late || settled && d.Timeout == 0):
				d.end(ctx)
			default:
				d.begin(ctx)
			}
		} else if d.Going || time.Since(heard) > drainSilence {
			return nil, errs.Wrap(err, "list the jobs of node "+h.nodeName(d.Node), "")
		}
		select {
		case o := <-d.done:
			if ctx.Err() == nil {
				d.note(o)
			}
		case <-time.After(drainLook):
		case <-ctx.Done():
		}
		if ctx.Err() != nil {
			return nil, errs.E(errs.Interrupted, "", "", "interrupted")
		}
	}
}

// look learns which jobs the node has now, and which others have its files.
func (d *draining) look(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, proto.AskTimeout)
	defer cancel()
	var list proto.ListResp
	if _, err := d.h.cfg.RPC.Call(ctx, d.Node, proto.MethodList, proto.ListReq{}, nil, &list); err != nil {
		return err
	}
	if !d.Going {
		list.Jobs = append(list.Jobs, d.h.RootUsers(ctx, d.Node)...)
	} else if !d.looked {
		for _, j := range d.h.RootUsers(ctx, d.Node) {
			d.Say(fmt.Sprintf("%s stays: %s", &evacuee{rec: j.Record}, d.usesFiles(&j.Record)))
		}
	}
	var allocations []jobstate.Job
	if d.Allocations != nil {
		var err error
		if allocations, err = d.Allocations(); err != nil {
			return err
		}
	}
	var holders []ids.Job
	for _, r := range allocations { // the job stands for its steps
		list.Jobs = slices.DeleteFunc(list.Jobs, func(j proto.JobInfo) bool {
			return j.Record.Local.Allocation == r.ID && j.Record.Spec.UID == r.Spec.UID
		})
		if r.Node != d.Node && !slices.ContainsFunc(list.Jobs, func(j proto.JobInfo) bool { return j.Record.ID == r.ID }) {
			list.Jobs, holders = append(list.Jobs, proto.JobInfo{Record: r}), append(holders, r.ID)
		}
	}
	for _, e := range d.jobs {
		e.present = false
	}
	for _, j := range list.Jobs {
		r := j.Record
		i, known := slices.BinarySearchFunc(d.jobs, r.ID, func(e *evacuee, id ids.Job) int { return cmp.Compare(e.rec.ID, id) })
		if !known {
			// What root starts there from now on is meant to be there.
			roots := proto.SentByRoot(&r) && !proto.IsWorker(&r)
			d.jobs = slices.Insert(d.jobs, i, &evacuee{pauses: backoff.New(drainFirst, drainMost), spared: r.ID == d.Spare || d.looked && (roots || d.Going)})
		}
		e := d.jobs[i]
		e.rec, e.present, e.moved, e.holds = r, true, false, slices.Contains(holders, r.ID)
		if j.Moving == "" {
			e.doubt = nil
		}
		switch {
		case e.spared:
		case e.holds:
			d.stay(e, fmt.Sprintf("it has an allocation on %v until it ends", d.Node))
		case r.Local.Allocation != 0:
			d.stay(e, fmt.Sprintf("it is part of job %d", r.Local.Allocation))
		case r.Node != d.Node:
			d.stay(e, d.usesFiles(&r))
		case r.Local.Replica.Replaced():
			d.awaitReplacement(e)
		case known:
		case proto.IsWorker(&r):
			d.stay(e, "it is a worker of unum each, and receives no more tasks")
		case administers(&r):
			d.stay(e, "root started it for this machine; unum migrate can still move it")
		case d.Going && d.bound(e):
			d.stay(e, "it was submitted on this node, and ends with this node wherever it runs")
		}
	}
	d.looked = true
	d.jobs = slices.DeleteFunc(d.jobs, func(e *evacuee) bool {
		gone := !e.present && !e.moving
		switch {
		case !gone, e.moved, e.spared:
		case e.doubt != nil:
			d.lost = e.doubt
			d.Say(errs.Line(e.doubt))
		default:
			d.Say(fmt.Sprintf("%s is no longer on the node", e))
		}
		return gone
	})
	return nil
}

// usesFiles says why a job that runs on another node needs the drained one.
func (d *draining) usesFiles(r *jobstate.Job) string {
	return fmt.Sprintf("it runs on %v with the files of %v, and would end without them", r.Node, d.Node)
}

// awaitReplacement leaves a replica to its service, which replaces those on drained nodes.
func (d *draining) awaitReplacement(e *evacuee) {
	if name := e.rec.Local.Replica.Service; e.next.IsZero() {
		e.next = time.Now().Add(drainReplace)
		d.Say(fmt.Sprintf("%s waits for service %s to replace it", e, name))
	} else if time.Now().After(e.next) {
		d.stay(e, "it has not been replaced yet; see unum service list "+name)
	}
}

// bound reports whether a job needs the node wherever it runs.
func (d *draining) bound(e *evacuee) bool { return !e.rec.Spec.Detached && e.rec.Home == d.Node }

// shownArgv bounds the command by which a drain calls a job, in bytes.
const shownArgv = 40

func (e *evacuee) String() string {
	name := e.rec.Spec.Name
	if name == "" && len(e.rec.Spec.Argv) > 0 {
		name = string(e.rec.Spec.Argv[0])
	}
	return fmt.Sprintf("job %d (%s)", e.rec.ID, strings.ToValidUTF8(name[:min(len(name), shownArgv)], "?"))
}

// left returns the jobs that are to go, and whether all that can be done for them was tried.
func (d *draining) left() (left []ids.Job, settled bool) {
	settled = d.moves == 0
	for _, e := range d.jobs {
		if e.present && !e.spared {
			left, settled = append(left, e.rec.ID), settled && e.stays
		}
	}
	return left, settled
}

// stay says, once, that a job does not move.
func (d *draining) stay(e *evacuee, why string) {
	if !e.stays {
		e.stays = true
		d.Say(fmt.Sprintf("%s stays: %s", e, why))
	}
}

// begin begins the moves that are due, those of jobs that were tried least first.
func (d *draining) begin(ctx context.Context) {
	due := slices.DeleteFunc(slices.Clone(d.jobs), func(e *evacuee) bool {
		return e.moving || e.spared || e.rec.Local.Replica.Replaced() || e.rec.Local.Allocation != 0 || e.rec.Node != d.Node || proto.IsWorker(&e.rec) || administers(&e.rec) || d.Going && d.bound(e) || !e.termed.IsZero() || time.Now().Before(e.next)
	})
	slices.SortStableFunc(due, func(a, b *evacuee) int { return a.tries - b.tries })
	for _, e := range due[:min(len(due), drainMoves-d.moves)] {
		e.moving = true
		d.moves++
		w := Wish{Job: e.rec.ID, Reason: d.Reason, Unasked: !d.Tied, Drains: true}
		d.wg.Go(func() {
			moved, err := d.h.Migrate(ctx, w)
			d.done <- outcome{e, moved, err}
		})
	}
}

// note takes the end of a move.
func (d *draining) note(o outcome) {
	e := o.e
	e.moving = false
	d.moves--
	pauses := e.pauses // a copy, because only a failure lengthens the next pause
	e.next = time.Now().Add(pauses.Next())
	if o.err == nil {
		e.moved = true
		line := fmt.Sprintf("%s moved to %s: it was frozen for %v", e, d.h.nodeName(o.moved.To), o.moved.Freeze.Round(time.Millisecond))
		if o.moved.Needs != 0 {
			line += fmt.Sprintf("; it still uses the files of %v", o.moved.Needs)
		}
		if d.bound(e) {
			line += fmt.Sprintf("; it was submitted on %v, and still ends if that node goes down", d.Node)
		}
		for _, w := range o.moved.Warnings {
			line += "; warning: " + w
		}
		d.Say(line)
		return
	}
	e.tries++
	e.pauses = pauses
	if errs.Has(o.err, errs.IO) || errs.Has(o.err, errs.Unavailable) {
		e.doubt = o.err
	}
	e.why = strings.TrimPrefix(errs.Line(o.err), fmt.Sprintf("cannot move %d: ", e.rec.ID))
	if e.tries >= drainTries || e.tries >= drainTries/2 && errs.Has(o.err, errs.NotSupported) {
		d.stay(e, e.why)
	}
}

// end tells the jobs to end that do not move just now, and kills those that were told long enough ago.
func (d *draining) end(ctx context.Context) {
	for _, e := range d.jobs {
		if e.moving || e.spared {
			continue
		}
		signal, first := unix.SIGTERM, e.termed.IsZero()
		if !first && time.Since(e.termed) < drainGrace {
			continue
		}
		if !first || proto.IsWorker(&e.rec) { // by TERM it would end its whole sweep; so its tasks run again
			signal = unix.SIGKILL
		}
		var err error
		line := fmt.Sprintf("%s is sent %s", e, unix.SignalName(signal))
		switch {
		case e.holds:
			err, line = d.Release(ctx, e.rec.ID), fmt.Sprintf("%s is ended, and runs again if it allows that", e)
		case e.rec.Spec.Restart && e.rec.Node != d.Node:
			err, line = d.YieldJob(ctx, &e.rec), fmt.Sprintf("%s is killed, and restarts on another node", e)
		case e.rec.Spec.Restart && d.moves > 0:
			continue // Yield is for all of them
		case e.rec.Spec.Restart:
			err, line = d.Yield(ctx), fmt.Sprintf("%s is killed, and restarts on another node", e)
		default:
			c, cancel := context.WithTimeout(ctx, proto.AskTimeout)
			err = d.h.kill(c, e.rec, int(signal), 0) // at this node only: one that has just moved is left in peace
			cancel()
		}
		if err == nil { // else the next look shows whether it is still there
			e.termed = time.Now()
			d.Say(line)
		}
	}
}
