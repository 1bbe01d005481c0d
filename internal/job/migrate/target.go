package migrate

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"time"

	"github.com/unum-os/unum/internal/auth/idmap"
	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/job/jobdir"
	"github.com/unum-os/unum/internal/job/migrate/criu"
	"github.com/unum-os/unum/internal/job/migrate/postcopy"
	"github.com/unum-os/unum/internal/job/migrate/precopy"
	"github.com/unum-os/unum/internal/job/migrate/tmpfiles"
	"github.com/unum-os/unum/internal/job/proto"
	"github.com/unum-os/unum/internal/sys/procinfo"
)

// arrival is the target's side of a migration.
type arrival struct {
	Restore
	from  ids.Node
	t     *proto.Conn
	p     *Proposal
	guest Arrival // the same as j
	dir   string  // the job's, if it is detached
	asked bool    // the record may say that the job is this node's

	store   *precopy.Store // memory that has come ahead of the job
	copying bool           // some has

	offer *jobstate.Offer // of the job back to its source; nil: there is none yet, or it was withdrawn
}

// hear returns the next message of the old node, with its bytes.
func (a *arrival) hear() (m toTarget, body []byte, err error) {
	limit := stepLimit
	if a.p != nil {
		limit += criuWork(&a.p.Holds, a.p.Holds.Memory)
	}
	return a.hearWithin(limit)
}

func (a *arrival) hearWithin(limit time.Duration) (m toTarget, body []byte, err error) {
	a.t.SetReadDeadline(time.Now().Add(limit))
	f, err := wire.ReadFrame(a.t.Conn, proto.MaxMessage)
	if err != nil {
		return m, nil, errs.E(errs.Unavailable, "", "", "node %v abandoned the move or is unresponsive", a.from)
	}
	err = wire.Unmarshal(f.Header, &m)
	return m, f.Body, err
}

// admit makes room for the job, if it fits here.
func (a *arrival) admit(ctx context.Context) (base context.Context, err error) {
	m, p, r := a.m, a.p, &a.p.Record
	if r.Node != m.cfg.Self || len(r.Spec.Argv) == 0 {
		return nil, errs.E(errs.Invalid, "", "", "the proposed job is not valid for node %v", m.cfg.Self)
	}
	if a.fit, err = m.check(ctx, p, true); err != nil {
		return nil, err
	}
	if r.Local.As != nil {
		r.Local.As.Here = idmap.Way{idmap.Group: a.groups}.IDs(r.Local.As.Here)
	}
	r.Local.Scratch = m.newScratch(r.ID)
	if a.guest, base, err = m.cfg.Node.Admit(p.Launch(), *r, fmt.Sprintf("it is moving here from %v", a.from)); err == nil {
		a.j, a.id, a.task = a.guest, r.ID, a.guest.Task()
	}
	return base, err
}

// prepare does what can be done while the job still runs at its old node.
func (a *arrival) prepare(ctx context.Context) (err error) {
	if err := a.j.Create(); err != nil {
		return err
	}
	if a.p.Record.Spec.Detached {
		a.dir = jobdir.Path(a.m.cfg.Dir, a.id)
		if err := a.guest.MakeDir(); err != nil {
			return errs.Wrap(err, "store the job's output", "")
		}
	}
	if err := a.open(); err != nil {
		return err
	}
	if a.p.Record.Local.Root != nil {
		if err := a.alike(ctx, &a.p.Holds, false); err != nil {
			return err
		}
	}
	if a.images, err = criu.NewImages(); err != nil {
		return err
	}
	a.m.Reach(StepFits)
	return a.t.Send(toSource{Fits: true, Lazy: a.can.Lazy, PreCopy: true, Needs: a.p.Record.Lender()})
}

// receive takes the pieces.
func (a *arrival) receive(context.Context) error {
	for a.pack == nil {
		m, body, err := a.hear()
		if err == nil && m.Piece != nil {
			err = m.Piece.put(a.images, a.dir, body)
		} else if err == nil && m.Pages != nil {
			err = a.storePages(m.Pages, body)
		}
		if a.pack = m.Packed; err != nil {
			return err
		}
	}
	a.m.Reach(StepReceived)
	if len(a.pack.Holds.PIDs) == 0 {
		return errs.E(errs.Invalid, "", "", "the job has no processes")
	}
	if a.dir != "" {
		return KeepOnly(a.dir, a.pack.Output)
	}
	return nil
}

// ready makes the processes, and says so.
func (a *arrival) ready(ctx context.Context) (err error) {
	if a.pack.PreCopied {
		err = a.makeFromStore(ctx)
	} else if err = a.checkRoom(); err == nil {
		err = a.make(ctx, a.fetch)
	}
	if err != nil {
		return err
	}
	return a.t.Send(toSource{Ready: true})
}

// checkRoom refuses a job whose images do not fit into free memory once more. The proposal had only an estimate.
func (a *arrival) checkRoom() error {
	if a.pack.Lazy {
		return nil
	}
	size, err := a.images.Footprint()
	return errors.Join(err, a.m.roomFor(size, 0, "the job"))
}

// Close releases the arrival's resources.
func (a *arrival) Close() {
	a.store.Close()
	a.Restore.Close()
}

// fetch begins to bring the memory that the images lack.
func (a *arrival) fetch(ctx context.Context) error {
	pids, err := a.images.PIDs() // with the stand-in, if the job has orphans
	if err != nil {
		return err
	}
	layout, err := postcopy.NewLayout(a.images, pids)
	if err != nil {
		return err
	}
	dctx, cancel := context.WithTimeout(ctx, proto.DialTimeout)
	defer cancel()
	conn, err := a.m.cfg.RPC.Dial(dctx, a.from, streamPages)
	if err != nil {
		return err
	}
	var l *net.UnixListener
	if err = (&proto.Conn{Conn: conn}).Send(pagesReq{a.p.Record.ID, a.p.Record.Move}); err == nil {
		l, err = net.ListenUnix("unix", &net.UnixAddr{Name: a.images.Path(criu.LazySocket)})
	}
	if err != nil {
		conn.Close()
		return err
	}
	l.SetUnlinkOnClose(false) // by then its path may be of other images
	conn.SetDeadline(time.Time{})
	shim := a.job.Shim
	a.pages = postcopy.Fetch(layout, l, conn, a.door, func() map[int]int { return procinfo.Descendants(shim) })
	return nil
}

// awaitMemory returns when the job has all its memory, or is dead.
func (a *arrival) awaitMemory(ctx context.Context) error {
	j := a.j
	if a.pages == nil {
		return nil
	}
	j.Handover().SetStatus(fmt.Sprintf("its memory is still being transferred from %v", a.from))
	err := a.pages.Wait(ctx)
	if err == nil {
		err = a.whole()
	}
	if err != nil {
		j.Kill(proto.KilledOn(a.m.cfg.Self, fmt.Sprintf("it had just moved there, and part of its memory never arrived from node %v", a.from)))
		a.m.cfg.Log.Warn("cannot fetch the memory of a migrated job", "job", a.id, "err", err)
		<-a.task.Done()
	}
	return err
}

// fail leaves nothing of a job that has not begun to run here, and says so.
func (a *arrival) fail(ctx context.Context, why error) {
	j, m := a.j, a.m
	m.cfg.Log.Info("incoming migration failed", "job", a.id, "from", a.from, "err", why)
	a.discardHeld()
	j.Destroy()
	a.Close()
	r := j.Record()
	if err := tmpfiles.Own(r.Local.Scratch).Remove(); err != nil {
		m.cfg.Log.Warn("cannot remove temporary files after a failed migration", "job", r.ID, "err", err)
	}
	if a.dir != "" {
		os.RemoveAll(a.dir)
	}
	r.State, r.End = jobstate.Lost, m.cfg.Clock.Wall().UnixNano()
	r.Text = fmt.Sprintf("the job was lost while it moved from node %v to %v: %s", a.from, m.cfg.Self, errs.Line(why))
	if a.spent {
		m.cfg.Node.Remember(r)
	}
	a.guest.Leave()
	a.t.Send(toSource{Refused: proto.Refuse(why), Spent: a.spent})
	if !a.spent { // the old node closes when it has the job back
		a.t.SetReadDeadline(time.Now().Add(proto.CommitTimeout))
		io.Copy(io.Discard, a.t.Conn)
	}
	if a.asked && !a.spent && a.returnJob(ctx) {
		return
	}
	for a.asked && ctx.Err() == nil { // else the next daemon finds it gone
		err := m.commit(ctx, r)
		if err == nil {
			m.cfg.Node.Remember(r)
		}
		if err == nil || errs.Has(err, errs.Stale) { // it is not this node's
			return
		}
		clock.Sleep(ctx, resolveAgain)
	}
}

// serveMove takes a job from another node.
func (m *Service) serveMove(ctx context.Context, from ids.Node, conn net.Conn) {
	defer conn.Close()
	a := &arrival{Restore: Restore{m: m, began: clock.Now()}, from: from, t: &proto.Conn{Conn: conn}}
	a.store = precopy.NewStore(func(size int64) error { return m.roomFor(size, 0, "the next part of the job") })
	first, _, err := a.hear()
	if a.p = first.Proposal; err != nil || a.p == nil {
		return
	}
	defer a.Close()
	if a.p.Live != nil {
		a.serveLive()
		return
	}
	base, err := a.admit(ctx)
	if err != nil {
		a.t.Send(toSource{Refused: proto.Refuse(err)})
		return
	}
	ctx, cancel := m.lingering()
	defer cancel()
	defer context.AfterFunc(ctx, func() {
		conn.SetReadDeadline(time.Unix(1, 0))
		conn.Close()
	})()
	for _, step := range []func(context.Context) error{a.prepare, a.receive, a.ready, a.recordClaim, a.becomeOwner} {
		if err := step(ctx); err != nil {
			a.fail(base, err)
			return
		}
	}
	a.run(base, ctx)
}
