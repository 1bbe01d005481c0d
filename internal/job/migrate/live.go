package migrate

import (
	"context"
	"fmt"
	"io"
	"sync/atomic"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/job/driver"
	"github.com/unum-os/unum/internal/job/jobdir"
	"github.com/unum-os/unum/internal/job/migrate/inspect"
	"github.com/unum-os/unum/internal/job/proto"
)

// A driver.Live task replaces the dump and the restore with its own stream. The offer, the handover and the handling
// of failures are those of any job.

// liveLimit bounds the wait for the target while the task is paused.
const liveLimit = 40 * time.Second

// LiveProposal is the part of a Proposal that replaces the survey of processes.
type LiveProposal struct {
	Driver   string `cbor:"1,keyasint"`
	Incoming []byte `cbor:"2,keyasint"` // see driver.Spec
	Guest    bool   `cbor:"3,keyasint,omitempty"`
}

// taskOf returns the task of a job that can migrate in either way, or nil.
func taskOf(j Job) driver.Task {
	if live := j.Live(); live != nil {
		return live
	}
	return j.Task()
}

// describe is Dump.Look for either kind of task.
func (d *departure) describe(ctx context.Context) (*Proposal, error) {
	live := d.j.Live()
	if live == nil {
		return d.Look(ctx)
	}
	if d.req.Method != "" {
		return nil, errs.E(errs.NotSupported, "", "", "--method does not apply to a virtual machine")
	}
	incoming, memory, err := live.Describe(ctx)
	if err != nil {
		return nil, err
	}
	l := d.j.Launch()
	d.lends, d.holds = false, &inspect.Survey{Memory: memory}
	return &Proposal{Record: d.j.Record(), Holds: *d.holds, Live: &LiveProposal{l.Driver, incoming, l.Guest}}, nil
}

// stateWriter sends a task's state to the target.
type stateWriter struct {
	t     *proto.Conn
	bytes atomic.Int64
}

func (w *stateWriter) Write(b []byte) (int, error) {
	if err := w.t.SendWith(toTarget{State: true}, b); err != nil {
		return 0, TargetError{err}
	}
	w.bytes.Add(int64(len(b)))
	return len(b), nil
}

// handOverLive returns when the task runs on the target.
func (d *departure) handOverLive(ctx context.Context, p *Proposal) error {
	j, h, m, live := d.j, d.j.Handover(), d.m, d.j.Live()
	d.result.Method, d.result.Why = PreCopy, "it is a virtual machine"
	if err := d.out.t.SendWith(toTarget{Proposal: p}, nil); err != nil {
		return err
	}
	if _, err := d.expect(ctx, time.After(stepLimit), func(m *toSource) bool { return m.Fits }); err != nil {
		return err
	}
	dir := jobdir.Path(m.cfg.Dir, d.id)
	if _, err := d.out.output(ctx, dir); err != nil {
		return err
	}
	d.offered = true
	if err := j.Offer(ctx, jobstate.Offer{To: d.req.To, Move: d.move}); err != nil {
		return errs.Wrap(err, "update the cluster state", "")
	}
	m.Reach(StepOffered)

	state := &stateWriter{t: d.out.t}
	stopped, err := live.Send(ctx, state, h.holdBack)
	if d.out.bytes += state.bytes.Load(); err != nil {
		return err
	}
	m.Reach(StepDumped)
	pack := &Packed{CPU: int64(live.CPU())}
	if pack.Output, err = d.out.output(ctx, dir); err != nil {
		return err
	}
	if err := d.out.t.SendWith(toTarget{Packed: pack}, nil); err != nil {
		return err
	}
	if err := j.Flush(ctx); err != nil { // so that the release of the disk's locks outlives this node
		return err
	}
	limit := time.After(liveLimit)
	if _, err := d.expect(ctx, limit, func(m *toSource) bool { return m.Ready }); err != nil {
		return err
	}
	if err := h.yield(); err != nil {
		return err
	}
	err = d.transferOwnership(ctx, limit)
	d.result.Freeze = time.Since(stopped)
	return err
}

// resumeLive resumes a task that stays. One that cannot run is killed, so that it restarts.
func (h *Handover) resumeLive(live driver.Live) {
	ctx, cancel := h.m.lingering()
	defer cancel()
	if err := live.Resume(ctx); err != nil && ctx.Err() == nil {
		h.j.Kill(proto.KilledOn(h.m.cfg.Self, "it did not resume after a failed migration: "+errs.Line(err)))
	}
}

// recoverLive is Recover for a live task. Either side of a migration may find it halted.
func (h *Handover) recoverLive(ctx context.Context, live driver.Live) {
	h.j.OpenNetwork() // a private one, which no other node has
	for !h.settleLive(ctx, live) {
		select {
		case <-time.After(connectAgain):
		case <-live.Done():
			return
		case <-ctx.Done():
			return
		}
	}
}

// settleLive is one attempt of recoverLive.
func (h *Handover) settleLive(ctx context.Context, live driver.Live) bool {
	if h.j.Suspended() { // which cannot begin during a migration
		return true
	}
	h.mu.Lock()
	idle := h.status == ""
	if idle {
		h.status = "its node's daemon has just restarted"
	}
	h.mu.Unlock()
	if !idle {
		return false
	}
	defer h.SetStatus("")
	if halted, err := live.Halted(ctx); err != nil || !halted {
		return err == nil
	}
	h.mu.Lock()
	h.frozen = &frozen{doubt: true, said: true, started: true, settled: make(chan struct{})}
	h.mu.Unlock()
	if now, _ := h.resolve(ctx, nil, 1, false); now != nil {
		h.bury(nil)
	}
	return true
}

// serveLive is the target's side.
func (a *arrival) serveLive() {
	m := a.m
	base, err := a.admitLive()
	if err != nil {
		a.t.Send(toSource{Refused: proto.Refuse(err)})
		return
	}
	ctx, cancel := m.lingering()
	defer cancel()
	defer context.AfterFunc(ctx, func() {
		a.t.SetReadDeadline(time.Unix(1, 0))
		a.t.Close()
	})()
	if err := a.arriveLive(ctx); err != nil {
		a.fail(base, err)
		return
	}
	a.guest.Run()
	m.Reach(StepRuns)
	a.t.Send(toSource{Runs: true})
	a.withdrawOffer(ctx)
	a.j.Handover().SetStatus("")
	a.t.Send(toSource{Whole: true})
}

func (a *arrival) admitLive() (base context.Context, err error) {
	m, p, r := a.m, a.p, &a.p.Record
	if r.Node != m.cfg.Self || !r.Spec.Restart {
		return nil, errs.E(errs.Invalid, "", "", "the proposed job is not valid for node %v", m.cfg.Self)
	}
	if m.cfg.Accept != nil {
		if err := m.cfg.Accept(jobstate.Demand{UID: r.Spec.UID, Argv: r.Spec.Argv, Cwd: r.Spec.Cwd, Memory: uint64(max(p.Holds.Memory, 0))}); err != nil {
			return nil, err
		}
	}
	l := p.Launch()
	l.Driver, l.Guest = p.Live.Driver, p.Live.Guest
	if a.guest, base, err = m.cfg.Node.AdmitLive(l, *r, fmt.Sprintf("it is moving here from %v", a.from)); err == nil {
		a.j, a.id, a.dir = a.guest, r.ID, jobdir.Path(m.cfg.Dir, r.ID)
	}
	return base, err
}

// arriveLive returns when the task runs here.
func (a *arrival) arriveLive(ctx context.Context) error {
	m, live := a.m, a.j.Live()
	if live == nil {
		return ErrDriver
	}
	if err := a.guest.MakeDir(); err != nil {
		return errs.Wrap(err, "store the job's output", "")
	}
	stop, err := a.guest.StartIncoming(ctx, a.p.Live.Incoming)
	defer stop()
	if err != nil {
		return err
	}
	m.Reach(StepFits)
	if err := a.t.Send(toSource{Fits: true}); err != nil {
		return err
	}
	if err := live.Receive(ctx, &stateReader{a: a}); err != nil {
		return err
	}
	if err := KeepOnly(a.dir, a.pack.Output); err != nil {
		return err
	}
	m.Reach(StepRestored)
	if err := a.t.Send(toSource{Ready: true}); err != nil {
		return err
	}
	if err := a.recordClaim(ctx); err != nil {
		return err
	}
	if err := live.Claim(time.Duration(a.pack.CPU)); err != nil {
		return err
	}
	a.j.Update(func(r *jobstate.Job) { r.Local.CPUBefore = a.pack.CPU })
	m.Reach(StepComplete)
	if clock.Now() >= a.j.Resuming(0) { // another node may have restarted the job
		return errs.E(errs.Unavailable, "", "", "node %v lost its session with the shared file system", m.cfg.Self)
	}
	if _, err := live.Halted(ctx); err != nil { // the last moment at which the source can take the job back
		return err
	}
	a.spent = true
	return live.Resume(ctx)
}

// stateReader reads a task's state up to Packed, and stores the output that comes in between.
type stateReader struct {
	a     *arrival
	rest  []byte
	begun bool
}

func (r *stateReader) Read(b []byte) (int, error) {
	for a := r.a; len(r.rest) == 0; {
		if a.pack != nil {
			return 0, io.EOF
		}
		switch m, body, err := a.hear(); {
		case err != nil:
			return 0, err
		case m.State:
			if r.rest = body; !r.begun {
				r.begun = true
				a.m.Reach(StepCopying)
			}
		case m.Packed != nil:
			a.pack = m.Packed
		case m.Piece != nil && m.Piece.Output:
			if err := m.Piece.put(nil, a.dir, body); err != nil {
				return 0, err
			}
		default:
			return 0, errs.E(errs.Invalid, "", "", "node %v sent migration messages out of order", a.from)
		}
	}
	n := copy(b, r.rest)
	r.rest = r.rest[n:]
	return n, nil
}
