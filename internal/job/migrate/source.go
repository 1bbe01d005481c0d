package migrate

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/job/jobdir"
	"github.com/unum-os/unum/internal/job/proto"
	"github.com/unum-os/unum/internal/job/shim"
)

// departure is the source's side of a migration.
type departure struct {
	*Dump
	req  Request
	move uint64 // of the offer
	out  sender

	device uint64 // of the new node's mount
	owned  string // in a drain, a local file of the job's user, if the search has found one

	rounds    context.Context // ends if pre-copy is to be given up
	precopied atomic.Int64    // bytes

	heard   chan toSource
	refusal atomic.Pointer[toSource] // the new node's, when ctx has ended by it

	offered bool // the record may have the offer
	left    bool // the job does not go on here, or may not
	result  Moved
}

func (m *Service) handleMigrate(_ context.Context, _ ids.Node, req, _ []byte) (any, []byte, error) {
	var r Request
	if err := wire.Unmarshal(req, &r); err != nil {
		return nil, nil, err
	}
	moved, err := m.Move(r)
	if there := (TargetError{}); errors.As(err, &there) {
		return Response{Refused: proto.Refuse(there.Err)}, nil, nil
	} else if err != nil {
		return nil, nil, err
	}
	return Response{Moved: moved}, nil, nil
}

// Move migrates a job of this node. It takes no context, because a migration does not depend on its caller.
func (m *Service) Move(r Request) (Moved, error) {
	j, err := m.cfg.Node.Running(r.Job, r.UID)
	if err != nil {
		return Moved{}, err
	}
	if r.To == m.cfg.Self {
		return Moved{From: r.To, To: r.To, Incarnation: j.Record().Incarnation, Method: Unmoved, Why: "it already runs there"}, nil
	}
	rounds, stopRounds := context.WithCancelCause(context.Background())
	defer stopRounds(nil)
	done, err := j.Handover().claim(fmt.Sprintf("it is moving to %v (%s)", r.To, r.Reason), stopRounds)
	if err != nil {
		return Moved{}, err
	}
	defer done()
	base, cancel := m.lingering()
	defer cancel()
	j.Handover().AwaitCheckpoint(base)
	d := &departure{Dump: m.NewDump(j, nil), req: r, move: rand.Uint64() | 1, heard: make(chan toSource, targetMessages), result: Moved{From: m.cfg.Self, To: r.To}}
	d.lends, d.keeps = !r.Unasked && !r.Drains, r.keepsFiles()
	d.rounds = rounds
	began := time.Now()
	err = d.run(base)
	d.result.Total, d.result.Bytes = time.Since(began), d.result.Bytes+d.precopied.Load()
	if err != nil {
		m.failures.Add(1)
		m.cfg.Log.Info("outgoing migration failed", "job", r.Job, "to", r.To, "err", err)
		there := errors.As(err, new(TargetError))
		if class := errs.ClassOf(err); !d.left && class != errs.NotSupported && class != errs.NotFound {
			err = errs.E(errs.Busy, "", "", "%s; the job continues on %v", errs.Line(err), m.cfg.Self)
		}
		if there {
			err = TargetError{err}
		}
		return Moved{}, err
	}
	m.freezes.Observe(d.result.Freeze.Seconds())
	m.cfg.Log.Info("job migrated", "job", r.Job, "to", r.To, "method", d.result.Method, "freeze", d.result.Freeze, "total", d.result.Total)
	return d.result, nil
}

// TargetError is a failure that lies with the target. The job continues on the source, and another target may do better.
type TargetError struct{ Err error }

func (e TargetError) Error() string { return e.Err.Error() }

func (e TargetError) Unwrap() error { return e.Err }

// run does the move, and leaves the job either running here or gone.
func (d *departure) run(base context.Context) error {
	defer d.Close()
	p, err := d.propose(base)
	if err != nil {
		return err
	}
	dctx, cancel := context.WithTimeout(base, proto.DialTimeout)
	conn, err := d.m.cfg.RPC.Dial(dctx, d.req.To, streamMove)
	cancel()
	if err != nil {
		return TargetError{err}
	}
	d.out.t = &proto.Conn{Conn: conn}
	ctx, end := context.WithCancelCause(base)
	var listens sync.WaitGroup
	listens.Go(func() { end(d.listen()) })
	defer func() {
		conn.SetDeadline(time.Unix(1, 0))
		conn.Close()
		listens.Wait()
	}()

	if err = d.handOver(ctx, p); err != nil {
		if ctx.Err() == nil {
			proto.CloseWrite(conn) // the new node gives up, if it still can
		}
		return d.fail(base, ctx, err)
	}
	return d.finish(ctx, &p.Record)
}

// listen hears the new node, and returns why it says no more.
func (d *departure) listen() error {
	for range cap(d.heard) + 1 {
		var m toSource
		if err := d.out.t.Recv(&m); err != nil {
			break
		}
		if m.Refused != nil {
			d.refusal.Store(&m)
			return TargetError{m.Refused.Err()}
		}
		select {
		case d.heard <- m:
		default:
		}
	}
	return TargetError{errs.E(errs.Unavailable, "", "", "the connection to node %v broke", d.req.To)}
}

// expect waits for the next word of the new node.
func (d *departure) expect(ctx context.Context, limit <-chan time.Time, is func(*toSource) bool) (m toSource, err error) {
	select {
	case m = <-d.heard:
	case <-ctx.Done():
		if len(d.heard) == 0 {
			return m, context.Cause(ctx)
		}
		m = <-d.heard
	case <-limit:
		return m, TargetError{errs.E(errs.Timeout, "", "", "node %v is making no progress", d.req.To)}
	}
	if !is(&m) {
		return m, errs.E(errs.Invalid, "", "", "node %v sent migration messages out of order", d.req.To)
	}
	return m, nil
}

// propose finds out what can be while the job runs.
func (d *departure) propose(ctx context.Context) (*Proposal, error) {
	if err := immobile(d.j); err != nil {
		return nil, err
	}
	if d.req.Unasked && d.j.Record().Local.Movable == jobstate.MovableNo {
		return nil, errs.E(errs.NotSupported, "", "", "%s", jobstate.AskedToStay)
	}
	p, err := d.describe(ctx)
	if err != nil {
		return nil, err
	}
	d.device = DeviceAt(ctx, d.m.cfg.RPC, d.req.To)
	if err := d.weigh(&p.Holds.Risks); err != nil {
		return nil, err
	}
	r := &p.Record
	p.KeepsCopy = true
	if d.req.Drains && r.Local.Root != nil && r.Local.Root.Node == d.m.cfg.Self {
		return nil, errs.E(errs.NotSupported, "", "", "it uses this node's files wherever it runs")
	}
	if d.lends {
		if who := whoIs(p.Holds.Here[p.Holds.PIDs[0]]); mayBorrow(r, who) {
			p.Lends = &jobstate.Root{Node: d.m.cfg.Self, As: who, Tree: proto.OrSameIDs(d.m.cfg.People).Map().ToTree.IDs(who)}
		}
	}
	d.chooseRoot(r)
	r.Incarnation, r.Moves, r.Move, r.Node, r.Receipt = r.Incarnation+1, r.Moves+1, d.move, d.req.To, d.req.Receipt
	r.Came, r.Differs, r.Declined, r.Local.View = fmt.Sprintf("it came from node %v: %s", d.m.cfg.Self, d.req.Reason), "", "", ""
	for _, w := range d.result.Warnings {
		r.Came += "; warning: " + w
	}
	return p, nil
}

// handOver returns when the job runs at the new node.
func (d *departure) handOver(ctx context.Context, p *Proposal) error {
	if p.Live != nil {
		return d.handOverLive(ctx, p)
	}
	j, h, m, free := d.j, d.j.Handover(), d.m, freeMemory()
	memoryLimit := p.Record.Local.Limits.Memory
	if method, _ := choose(d.req.Method, d.memory, free, memoryLimit, &toSource{Lazy: true, PreCopy: true}); method == Straight && d.memory.forked() {
		p.Holds.Memory = d.memory.Own // the restore shares those pages again
	}
	if err := d.out.t.SendWith(toTarget{Proposal: p}, nil); err != nil {
		return err
	}
	fits, err := d.expect(ctx, time.After(stepLimit), func(m *toSource) bool { return m.Fits })
	if err != nil {
		return err
	}
	d.result.Method, d.result.Why = choose(d.req.Method, d.memory, free, memoryLimit, &fits)
	d.result.Needs = fits.Needs
	if p.Record.Spec.Detached { // first, because the job changes its memory meanwhile
		if _, err := d.out.output(ctx, jobdir.Path(m.cfg.Dir, d.id)); err != nil {
			return err
		}
	}
	if d.result.Method == PreCopy {
		if err := d.copyAhead(ctx, &fits); err != nil {
			return err
		}
	}
	if d.result.Method != Lazy {
		if err := d.Reserve(ctx); err != nil {
			return err
		}
	}
	d.offered = true
	if err := j.Offer(ctx, jobstate.Offer{To: d.req.To, Move: d.move}); err != nil {
		return errs.Wrap(err, "update the cluster state", "")
	}
	m.Reach(StepOffered)

	froze := time.Now()
	pack, err := d.Take(ctx, d.result.Method == Lazy)
	if err != nil {
		return err
	}
	if err := d.weigh(&d.holds.Risks); err != nil { // it may have taken a lock since the proposal
		return err
	}
	if pack.Lazy {
		h.mu.Lock()
		h.departure = d
		h.mu.Unlock()
	}
	m.Reach(StepDumped)
	if pack.PreCopied = d.pages != nil; pack.PreCopied {
		if err := d.sendChanges(ctx); err != nil {
			return err
		}
	}
	if err := d.out.images(ctx, d.images); err != nil {
		return err
	}
	if p.Record.Spec.Detached {
		if pack.Output, err = d.out.output(ctx, jobdir.Path(m.cfg.Dir, d.id)); err != nil {
			return err
		}
	}
	if err := d.out.t.SendWith(toTarget{Packed: pack}, nil); err != nil {
		return err
	}
	limit := time.After(stepLimit + criuWork(d.holds, d.holds.Memory))
	if _, err := d.expect(ctx, limit, func(m *toSource) bool { return m.Ready }); err != nil {
		return err
	}
	// Pages of shared mappings have come to the tree only since the new node has opened their files.
	if err := j.Flush(ctx); err != nil {
		return err
	}
	if err := h.yield(); err != nil {
		return err
	}
	if _, err := d.door.Do(shim.Order{Yield: true}); err != nil {
		return err
	}
	err = d.transferOwnership(ctx, limit)
	d.result.Freeze = time.Since(froze)
	return err
}

// finish ends a move whose job runs at the new node as r says, and returns when nothing of it is here.
func (d *departure) finish(ctx context.Context, r *jobstate.Job) error {
	h := d.j.Handover()
	d.result.Incarnation, d.left = r.Incarnation, true
	var err error
	if d.layout != nil {
		_, err = d.door.Do(shim.Order{Gone: true})
		d.out.bytes += d.layout.Size()
	}
	h.settle(r)
	if d.result.Bytes = d.out.bytes; err == nil {
		var whole toSource
		whole, err = d.expect(ctx, nil, func(m *toSource) bool { return m.Whole })
		d.result.Freeze += whole.Delay
	}
	h.bury(d.holds.PIDs)
	if err != nil && d.layout != nil {
		return errs.E(errs.IO, "", "", "the job resumed on node %v, and is lost unless all of its memory had arrived: %s", r.Node, err.Error())
	}
	return nil
}

// fail ends a move that has gone wrong, and returns what is to be said of it.
func (d *departure) fail(base, ctx context.Context, why error) error {
	j, h := d.j, d.j.Handover()
	if !h.state().said {
		if ctx.Err() != nil { // which is why a write has failed
			why = context.Cause(ctx)
		}
		h.stay(d.door)
		if d.offered {
			j.Offer(base, jobstate.Offer{Move: d.move}) // nobody takes it: this only tidies the record
		}
		return why
	}
	d.m.cfg.Log.Warn("checking the cluster state for the owner of a migrating job", "job", d.id, "why", why)
	select {
	case <-ctx.Done():
	case <-time.After(proto.Silence): // for the new node's last word
	}
	refusal := d.refusal.Load()
	now, err := h.resolve(base, d.door, d.move, refusal != nil && !refusal.Spent)
	switch d.left = err != nil || now != nil; {
	case err != nil:
		return errs.E(errs.Unavailable, "", "", "%s; it is not yet decided where the job continues", why.Error())
	case now == nil:
		return why
	}
	h.bury(d.holds.PIDs)
	if d.m.hasJob(base, d.req.To, d.id) != nil || now.State != jobstate.Running || d.layout != nil {
		return errs.E(errs.IO, "", "", "the job has left node %v, and may be lost: %s", d.m.cfg.Self, why.Error()).WithRemedy("unum wait %d", d.id)
	}
	d.result.Incarnation, d.result.Bytes = now.Incarnation, d.out.bytes
	return nil
}

// servePages gives the new node of a job its memory.
func (m *Service) servePages(ctx context.Context, from ids.Node, conn net.Conn) {
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.SetDeadline(time.Unix(1, 0)) })()
	conn.SetReadDeadline(time.Now().Add(proto.HelloTimeout))
	var r pagesReq
	if (&proto.Conn{Conn: conn}).Recv(&r) != nil {
		return
	}
	conn.SetReadDeadline(time.Time{})
	j := m.cfg.Node.Find(r.Job)
	if j == nil {
		return
	}
	h := j.Handover()
	h.mu.Lock()
	d := h.departure
	serves := d != nil && d.move == r.Move && d.req.To == from
	h.mu.Unlock()
	if serves {
		if err := d.layout.Serve(conn, d.holds.Here); err != nil {
			m.cfg.Log.Debug("post-copy memory transfer ended early", "job", r.Job, "err", err)
		}
	}
}

// lingering returns the context of a migration. It outlasts the agent by some seconds, because a job dies without
// the memory that is still to come.
func (m *Service) lingering() (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancelCause(context.Background())
	go func() {
		select {
		case <-m.cfg.GiveUp:
			cancel(errs.E(errs.Unavailable, "", "", "the daemon of node %v is stopping", m.cfg.Self))
		case <-ctx.Done():
		}
	}()
	return ctx, func() { cancel(nil) }
}
