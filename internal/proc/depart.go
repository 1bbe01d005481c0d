package proc

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/unum-os/unum/internal/clock"
	"github.com/unum-os/unum/internal/criu"
	"github.com/unum-os/unum/internal/errs"
	"github.com/unum-os/unum/internal/ids"
	"github.com/unum-os/unum/internal/proc/held"
	"github.com/unum-os/unum/internal/proc/pages"
	"github.com/unum-os/unum/internal/proc/scratch"
	"github.com/unum-os/unum/internal/proc/shim"
	"github.com/unum-os/unum/internal/wire"
)

// departure is a move as the old node does it.
type departure struct {
	j    *job
	req  migrateReq
	move uint64 // of the offer
	door *shim.Door
	job  held.Job
	out  sender

	heard   chan toOld
	refusal atomic.Pointer[toOld] // the new node's, when ctx has ended by it

	offered bool // the record may have the offer
	left    bool // the job does not go on here, or may not
	images  *criu.Images
	worker  *criu.Worker
	holds   *held.Survey // while it stands still
	layout  *pages.Layout
	result  Moved
}

// handleMigrate moves a job. Once it has begun it does not depend on who has asked.
func (m *Manager) handleMigrate(ctx context.Context, from ids.Node, req, data []byte) (any, []byte, error) {
	var r migrateReq
	if err := wire.Unmarshal(req, &r); err != nil {
		return nil, nil, err
	}
	j, err := m.running(r.Job, r.UID)
	if err != nil {
		return nil, nil, err
	}
	if r.To == m.cfg.Self {
		return migrateResp{Moved: Moved{From: r.To, To: r.To, Incarnation: j.record().Incarnation, Method: Unmoved, Why: "it runs there"}}, nil, nil
	}
	done, err := j.claim(fmt.Sprintf("it is moving to %v", r.To))
	if err != nil {
		return nil, nil, err
	}
	defer done()
	base, cancel := m.lingering()
	defer cancel()
	d := &departure{j: j, req: r, move: rand.Uint64() | 1, heard: make(chan toOld, 4), result: Moved{From: m.cfg.Self, To: r.To}}
	began := time.Now()
	err = d.run(base)
	d.result.Total = time.Since(began)
	if err != nil {
		m.count.stays.Add(1)
		m.cfg.Log.Info("a job did not move", "job", r.Job, "to", r.To, "err", err)
		there := errors.As(err, new(elsewhere))
		if class := errs.ClassOf(err); !d.left && class != errs.NotSupported && class != errs.NotFound {
			err = errs.E(errs.Busy, "", "", "%s; it goes on at %v", plainly(err), m.cfg.Self)
		}
		if there {
			return migrateResp{Refused: refuse(err)}, nil, nil
		}
		return nil, nil, err
	}
	m.count.moves.Observe(d.result.Freeze.Seconds())
	m.cfg.Log.Info("a job has moved", "job", r.Job, "to", r.To, "method", d.result.Method, "freeze", d.result.Freeze, "total", d.result.Total)
	return migrateResp{Moved: d.result}, nil, nil
}

// elsewhere is a failure that lies with the new node, and after which the job runs on here.
type elsewhere struct{ error }

func (e elsewhere) Unwrap() error { return e.error }

// run does the move, and leaves the job either running here or gone.
func (d *departure) run(base context.Context) error {
	j := d.j
	p, err := d.propose(base)
	if d.door != nil {
		defer d.door.Close()
	}
	if err != nil {
		return err
	}
	dctx, cancel := context.WithTimeout(base, dialTimeout)
	conn, err := j.m.cfg.RPC.Dial(dctx, d.req.To, streamMove)
	cancel()
	if err != nil {
		return elsewhere{err}
	}
	d.out.t = &talk{Conn: conn}
	ctx, end := context.WithCancelCause(base)
	var listens sync.WaitGroup
	listens.Go(func() { end(d.listen()) })
	defer func() {
		conn.SetDeadline(time.Unix(1, 0))
		conn.Close()
		listens.Wait()
		if d.worker != nil {
			d.worker.Close()
		}
		if d.images != nil {
			d.images.Close()
		}
	}()

	if err = d.handOver(ctx, p); err != nil {
		if ctx.Err() == nil {
			closeWrite(conn) // the new node gives up, if it still can
		}
		return d.fail(base, ctx, err)
	}
	return d.finish(ctx, &p.Record)
}

// listen hears the new node, and returns why it says no more.
func (d *departure) listen() error {
	for range cap(d.heard) + 1 {
		var m toOld
		if err := d.out.t.recv(&m); err != nil {
			break
		}
		if m.Refused != nil {
			d.refusal.Store(&m)
			return elsewhere{m.Refused.err()}
		}
		select {
		case d.heard <- m:
		default:
		}
	}
	return elsewhere{errs.E(errs.Unavailable, "", "", "the connection to node %v broke", d.req.To)}
}

// expect waits for the next word of the new node.
func (d *departure) expect(ctx context.Context, limit <-chan time.Time, is func(*toOld) bool) (m toOld, err error) {
	select {
	case m = <-d.heard:
	case <-ctx.Done():
		if len(d.heard) == 0 {
			return m, context.Cause(ctx)
		}
		m = <-d.heard
	case <-limit:
		return m, elsewhere{errs.E(errs.Timeout, "", "", "node %v does not get on with it", d.req.To)}
	}
	if !is(&m) {
		return m, errs.E(errs.Invalid, "", "", "node %v says things out of their order", d.req.To)
	}
	return m, nil
}

// propose finds out what can be while the job runs.
func (d *departure) propose(ctx context.Context) (*proposal, error) {
	j, m := d.j, d.j.m
	if r := j.record(); r.IsWorker() {
		return nil, errWorker
	}
	can, err := m.criu.Abilities(ctx)
	if err != nil {
		return nil, errs.Wrap(err, "", "node "+m.cfg.Self.String())
	}
	if d.door, d.job, err = j.knock(); err != nil {
		return nil, err
	}
	holds, err := held.Take(d.job, false)
	if err != nil {
		return nil, err
	}
	if d.req.Unasked && holds.Tied != "" {
		return nil, errs.E(errs.NotSupported, "", "", "%s", holds.Tied)
	}
	if _, err := d.scratch(holds).Size(); err != nil {
		return nil, err
	}
	if _, err := nameless(holds); err != nil {
		return nil, err
	}
	if err := errors.Join(m.sums.Add(holds), d.secure(ctx)); err != nil {
		return nil, err
	}
	r := j.record()
	r.Incarnation, r.Moves, r.Move, r.Node, r.Receipt = r.Incarnation+1, r.Moves+1, d.move, d.req.To, d.req.Receipt
	r.Came, r.Differs, r.Declined = fmt.Sprintf("it came from node %v: %s", m.cfg.Self, d.req.Reason), "", ""
	r.Argv = CutArgv(r.Argv, listArgv)
	return &proposal{Record: r, GID: d.door.GID, Stdio: d.door.Stdio, Temp: d.door.Temp, Limit: j.l.Timeout, CPU: can.CPU, Holds: *holds, Mount: m.cfg.Mount}, nil
}

// coarse is by how much the time of a file may be before that of its making.
const coarse = 20 * time.Millisecond

// scratch says what in /tmp may be the job's.
func (d *departure) scratch(holds *held.Survey) scratch.Choice {
	r := d.j.record()
	return scratch.Choice{Own: r.Scratch, Held: holds.Scratch(), Temp: string(d.door.Temp), UID: r.UID,
		Since: time.Now().Add(-clock.Now().Sub(d.j.from) - coarse)}
}

// secure makes safe what the job has written: it is to go on without this node.
func (d *departure) secure(ctx context.Context) error {
	if d.j.m.cfg.Secure == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, settleTimeout)
	defer cancel()
	return errs.Wrap(d.j.m.cfg.Secure(ctx, d.j.from), "make safe what it has written", "")
}

// choose says how the memory moves, and why.
func choose(asked Method, memory int64, can bool) (Method, string) {
	switch {
	case !can && (asked == Lazy || asked == "" && memory >= lazyFrom):
		return Straight, "the kernel there cannot let memory follow"
	case asked != "":
		return asked, "that was asked for"
	case memory >= lazyFrom:
		return Lazy, fmt.Sprintf("it would stand still for %d MiB; from %d on they follow", memory>>20, lazyFrom>>20)
	}
	return Straight, fmt.Sprintf("it has less than %d MiB", lazyFrom>>20)
}

// handOver returns when the job runs at the new node.
func (d *departure) handOver(ctx context.Context, p *proposal) error {
	j, m := d.j, d.j.m
	if err := d.out.t.sendWith(toNew{Proposal: p}, nil); err != nil {
		return err
	}
	fits, err := d.expect(ctx, time.After(stepLimit), func(m *toOld) bool { return m.Fits })
	if err != nil {
		return err
	}
	d.result.Method, d.result.Why = choose(d.req.Method, p.Holds.Memory, fits.Lazy)
	if p.Record.Detached {
		if _, err := d.out.output(ctx, m.jobDir(j.l.Job)); err != nil {
			return err
		}
	}
	d.offered = true
	if err := j.offer(ctx, Offer{d.req.To, d.move}); err != nil {
		return errs.Wrap(err, "tell the record", "")
	}
	m.reach(StepOffered)

	frozen := time.Now()
	pack, err := d.dump(ctx, p.Holds.Memory)
	if err != nil {
		return err
	}
	m.reach(StepDumped)
	if err := d.out.images(ctx, d.images); err != nil {
		return err
	}
	if p.Record.Detached {
		if pack.Output, err = d.out.output(ctx, m.jobDir(j.l.Job)); err != nil {
			return err
		}
	}
	if err := d.out.t.sendWith(toNew{Packed: pack}, nil); err != nil {
		return err
	}
	limit := time.After(stepLimit + time.Duration(d.holds.Memory/criuRate)*time.Second)
	if _, err := d.expect(ctx, limit, func(m *toOld) bool { return m.Ready }); err != nil {
		return err
	}
	// Pages of shared mappings have come to the tree only since the new node has opened their files.
	if err := d.secure(ctx); err != nil {
		return err
	}
	if err := j.yield(); err != nil {
		return err
	}
	if _, err := d.door.Do(shim.Order{Yield: true}); err != nil {
		return err
	}
	m.reach(StepYielded)
	j.said()
	if err := d.out.t.send(toNew{Yours: true}); err != nil {
		return err
	}
	_, err = d.expect(ctx, limit, func(m *toOld) bool { return m.Runs })
	d.result.Freeze = time.Since(frozen)
	return err
}

// dump has the job stand still, and makes its images.
func (d *departure) dump(ctx context.Context, memory int64) (*packed, error) {
	j, m := d.j, d.j.m
	ctx, cancel := criuTime(ctx, memory)
	defer cancel()
	can, err := m.criu.Abilities(ctx)
	if err != nil {
		return nil, err
	}
	if d.images, err = criu.NewImages(); err != nil {
		return nil, err
	}
	var theirs *os.File
	if d.worker, theirs, err = criu.NewWorker(d.images); err != nil {
		return nil, err
	}
	j.holdBack(d)
	started, err := d.door.Do(shim.Order{Dump: &shim.Tool{Argv: can.Tool.Argv}}, theirs, d.worker.Socket(), d.images.Dir)
	theirs.Close()
	if err != nil {
		return nil, err
	}
	p := &packed{Lazy: d.result.Method == Lazy, Pipes: d.door.Pipes}
	if err := d.worker.Dump(d.job.Program, p.Lazy); err != nil {
		return nil, err
	}
	if err := d.worker.Until(ctx, criu.Frozen); err != nil {
		return nil, err
	}
	m.reach(StepFrozen)
	d.job.Not = started.Tool
	if d.holds, err = held.Take(d.job, true); err != nil {
		return nil, err
	}
	keys, err := nameless(d.holds)
	if err != nil {
		return nil, err
	}
	d.worker.Leave(keys)
	beside := make(chan error, 1)
	go func() { beside <- d.gather(ctx, p) }()
	if err := errors.Join(d.worker.Until(ctx, criu.Dumped), <-beside); err != nil {
		return nil, err
	}
	streams, err := d.door.Do(shim.Order{Pack: true})
	if err != nil {
		return nil, err
	}
	if in := p.Pipes[0]; in != 0 {
		unread, err := d.images.Unread(in)
		if err = errors.Join(err, os.WriteFile(d.images.Path(shim.UnreadFile), unread, 0o600)); err != nil {
			return nil, err
		}
	}
	if p.Lazy {
		layout, err := pages.NewLayout(d.images, d.holds.PIDs)
		if err != nil {
			return nil, err
		}
		j.mu.Lock()
		d.layout = layout
		j.mu.Unlock()
	}
	j.mu.Lock()
	defer j.mu.Unlock()
	if p.Holds, p.Streams, p.CPU = *d.holds, streams.Streams, int64(j.cg.cpu()); j.until != 0 {
		p.Left = int64(max(j.until.Sub(clock.Now()), 1))
	}
	return p, nil
}

// nameless returns CRIU's keys of the files that were removed.
func nameless(holds *held.Survey) (keys []string, err error) {
	var size int64
	for _, f := range holds.Files {
		if f.Nameless {
			keys = append(keys, criu.FileKey(f.Mount, f.Ino))
		}
		if f.Nameless && f.Place == held.Copied {
			size += min(f.Size, scratch.Most+1)
		}
	}
	switch {
	case len(keys) > shim.MaxGiven:
		return nil, errs.E(errs.NotSupported, "", "", "it has %d files open that were removed, limit %d", len(keys), shim.MaxGiven)
	case size > scratch.Most:
		return nil, errs.E(errs.NotSupported, "", "", "it has more than %d MiB in files outside the tree that were removed", scratch.Most>>20)
	}
	return keys, nil
}

// gather collects what goes along and CRIU does not see.
func (d *departure) gather(ctx context.Context, p *packed) (err error) {
	m := d.j.m
	var passed []ids.Inode
	for i, f := range d.holds.Files {
		switch {
		case f.Nameless && f.Place == held.Tree:
			passed = append(passed, ids.Inode(f.Ino))
		case f.Nameless:
			err = errors.Join(err, d.beside(namelessFile(i), func(w io.Writer) error { return copyFrom(w, f.Via, f.Size) }))
		}
	}
	if err = errors.Join(err, m.sums.Add(d.holds), d.beside(bundleFile, d.scratch(d.holds).Pack)); err != nil || m.cfg.Tree == nil {
		return err
	}
	if p.Locks, err = m.cfg.Tree.Locks(ctx, d.holds.Open); err != nil {
		return err
	}
	inner := map[int]int{}
	for in, pid := range d.holds.Here {
		inner[pid] = in
	}
	for i := range p.Locks {
		p.Locks[i].PID = inner[p.Locks[i].PID]
	}
	return errors.Join(m.cfg.Tree.Pass(ctx, passed), d.secure(ctx))
}

// beside writes a file beside the images.
func (d *departure) beside(name string, write func(io.Writer) error) error {
	f, err := os.Create(d.images.Path(name))
	if err != nil {
		return err
	}
	return errors.Join(write(f), f.Close())
}

func copyFrom(w io.Writer, path string, size int64) error {
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	defer f.Close()
	_, err = io.CopyN(w, f, size)
	return err
}

// finish ends a move whose job runs at the new node as r says, and returns when nothing of it is here.
func (d *departure) finish(ctx context.Context, r *JobRecord) error {
	j := d.j
	d.result.Incarnation, d.left = r.Incarnation, true
	var err error
	if d.layout != nil {
		_, err = d.door.Do(shim.Order{Gone: true})
		d.out.bytes += d.layout.Size()
	}
	j.wentTo(r)
	if d.result.Bytes = d.out.bytes; err == nil {
		_, err = d.expect(ctx, nil, func(m *toOld) bool { return m.Whole })
	}
	j.bury(d.holds.PIDs)
	if err != nil && d.layout != nil {
		return errs.E(errs.IO, "", "", "it ran on node %v, and is lost there if its memory had not all come: %s", r.Node, err.Error())
	}
	return nil
}

// fail ends a move that has gone wrong, and returns what is to be said of it.
func (d *departure) fail(base, ctx context.Context, why error) error {
	j := d.j
	if !j.inDoubt() {
		if ctx.Err() != nil { // which is why a write has failed
			why = context.Cause(ctx)
		}
		j.stay(d.door)
		if d.offered {
			j.offer(base, Offer{Move: d.move}) // nobody takes it: this only tidies the record
		}
		return why
	}
	j.m.cfg.Log.Warn("the record is asked whose a job is", "job", j.l.Job, "why", why)
	select {
	case <-ctx.Done():
	case <-time.After(silence): // for the new node's last word
	}
	refusal := d.refusal.Load()
	now, err := j.resolve(base, d.door, d.move, refusal != nil && !refusal.Spent)
	switch d.left = err != nil || now != nil; {
	case err != nil:
		return errs.E(errs.Unavailable, "", "", "%s; where it goes on is not decided yet", why.Error())
	case now == nil:
		return why
	}
	j.bury(d.holds.PIDs)
	ask, cancel := context.WithTimeout(base, askTimeout)
	defer cancel()
	if _, silent := j.m.cfg.RPC.Call(ask, d.req.To, methodKill, killReq{Job: j.l.Job}, nil, nil); silent != nil || now.State != Running || d.layout != nil {
		return errs.E(errs.IO, "", "", "it has left node %v, and may be lost: %s", j.m.cfg.Self, why.Error()).WithRemedy("unum wait %d", j.l.Job)
	}
	d.result.Incarnation, d.result.Bytes = now.Incarnation, d.out.bytes
	return nil
}

// servePages gives the new node of a job its memory.
func (m *Manager) servePages(ctx context.Context, from ids.Node, conn net.Conn) {
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.SetDeadline(time.Unix(1, 0)) })()
	conn.SetReadDeadline(time.Now().Add(rendezvous))
	var r pagesReq
	if (&talk{Conn: conn}).recv(&r) != nil {
		return
	}
	conn.SetReadDeadline(time.Time{})
	j, _, _ := m.find(r.Job)
	if j == nil {
		return
	}
	j.mu.Lock()
	d := j.departure
	serves := d != nil && d.move == r.Move && d.req.To == from && d.layout != nil
	j.mu.Unlock()
	if serves {
		if err := d.layout.Serve(conn, d.holds.Here); err != nil {
			m.cfg.Log.Debug("the memory of a job is not sent to its end", "job", r.Job, "err", err)
		}
	}
}
