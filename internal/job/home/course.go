package home

import (
	"context"
	"fmt"
	"io"
	"sync"
	"syscall"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/proto"
	"github.com/unum-os/unum/internal/job/ringbuf"
)

// course is one way to a command on its node: a control stream and a stream for each
// of its inputs and outputs.
type course struct {
	r     *run
	t     *proto.Conn
	fresh bool // it began with the command, and so did its lease
	msgs  chan proto.ToHome
	ended chan ended
	wg    sync.WaitGroup

	since    int64 // the node's time at the first beat
	beats    int
	confirms bool   // the node confirms numbered messages
	sent     uint64 // the number of the last one
}

// ended is a stream of a course that is over.
type ended struct {
	stream int
	err    error
}

// follow hears the node out. The streams end with sctx.
func (c *course) follow(ctx, sctx context.Context) (jobapi.Event, error) {
	r, p := c.r, &c.r.l.Program
	var (
		end     *proto.Ending
		started bool
		flowing bool
		tells   <-chan jobapi.Tell               // set once the node has answered
		fins    [ringbuf.Streams]bool            // the node has said how long it is
		over    [ringbuf.Streams]bool            // nothing more comes this way
		torn    [ringbuf.Streams]bool            // and the node has not closed it
		gone    [ringbuf.Streams]<-chan struct{} // nobody reads what the command writes there
		heard   = clock.Awake()
		quiet   int
	)
	if r.set != nil {
		for fd := 1; fd < ringbuf.Streams; fd++ {
			if p.Carries(fd) {
				gone[fd] = r.set.Rings[fd].Gone()
			}
		}
	}
	say := func(m proto.ToNode) {
		if c.t.Send(m) != nil {
			// What the node said before is heard out first: an exit status beats loss.
			c.t.Conn.SetReadDeadline(time.Now().Add(watchTick))
		}
	}
	tick := time.NewTicker(watchTick)
	defer tick.Stop()
	for {
		if end != nil && (!started || r.whole()) {
			return c.event(end), nil
		}
		for fd := range over {
			// The node closes the streams of a command that it could not start.
			if started && over[fd] && (fins[fd] || torn[fd]) && (fd == 0 || !r.set.Rings[fd].Over()) {
				return jobapi.Event{}, errTorn
			}
		}
		select {
		case m, ok := <-c.msgs:
			if !ok {
				return jobapi.Event{}, errBroken
			}
			heard, quiet = clock.Awake(), 0
			if p.Peeks && r.set != nil {
				r.set.Rings[0].Use(m.Used)
			}
			switch {
			case m.Time != 0:
				if !r.committed && r.commit(ctx) != nil {
					return failed(errCallerGone), nil
				}
				if c.beat(&m) {
					say(proto.ToNode{Echo: m.Time, Permit: int64(r.h.cfg.Here.Permit(r.l.Parent))})
				}
				if !flowing && r.set != nil {
					flowing, tells, c.since = true, r.tells, m.Time
					c.flow(sctx)
				}
			case m.Delivered != 0:
				r.confirm(m.Delivered)
			case m.Refused != nil:
				return jobapi.Event{}, errs.E(errs.Class(m.Refused.Class), "", "", "%s", m.Refused.Text)
			case m.Started && r.ask.Detach:
				return jobapi.Event{Text: r.remark(&m)}, nil
			case m.Started:
				started = true
				if !r.begun {
					r.begun = true
					r.countStart()
					r.tell(jobapi.Event{Job: uint64(r.l.Job), Node: uint64(r.node), Text: r.remark(&m), Peeks: p.Peeks, Pipes: m.Pipes})
				}
			case m.Stopped != nil && r.launcher.Hears(m.Stopped):
				r.tell(jobapi.Event{Job: uint64(r.l.Job), Node: uint64(r.node), Stopped: m.Stopped})
			case m.NoInput && r.set != nil:
				r.set.Rings[0].Refuse()
			case m.Fin != nil && r.set != nil && m.Fin.Stream > 0 && m.Fin.Stream < ringbuf.Streams:
				fins[m.Fin.Stream] = true
				r.set.Rings[m.Fin.Stream].End(m.Fin.Length)
			case m.End != nil && m.End.Moved != nil:
				r.confirm(c.sent) // the old node forwards it
				if r.follows(ctx, m.End.Moved) {
					return jobapi.Event{}, errGone
				}
				return jobapi.Event{}, errBroken
			case m.End != nil && m.End.Lacks:
				return jobapi.Event{}, lacking(c.event(m.End).Text)
			case m.End != nil:
				end = m.End
				if r.partEnded(end); p.Child != nil && started && !r.whole() {
					r.tell(jobapi.Event{Job: uint64(r.l.Job), Node: uint64(r.node), Exited: true})
				}
			}
		case e := <-c.ended:
			over[e.stream], torn[e.stream] = true, e.err != nil && e.err != io.EOF
		case <-gone[1]:
			gone[1] = nil
			say(proto.ToNode{Gone: 1})
		case <-gone[2]:
			gone[2] = nil
			say(proto.ToNode{Gone: 2})
		case tell, ok := <-tells:
			if !ok {
				tells = nil
			} else if c.forwards(tell.Seq) {
				r.launcher.Says(tell)
				say(proto.ToNode{Signal: tell.Signal, Window: tell.Window, Front: tell.Front, Turn: tell.Turn, Seq: tell.Seq})
			}
		case <-tick.C:
			if started && r.launcher.NewlyStopped() {
				say(proto.ToNode{Signal: int(syscall.SIGSTOP)})
			}
			if clock.Awake().Sub(heard) < proto.Silence {
				quiet = 0
			} else if quiet++; quiet > 1 {
				return jobapi.Event{}, errBroken
			}
		case <-ctx.Done():
			return failed(errCallerGone), nil
		}
	}
}

// beat notes a request to renew the lease, and reports whether to grant it. With patience, every renewal restarts the
// home's wait, which therefore outlasts the lease.
func (c *course) beat(m *proto.ToHome) (renew bool) {
	r := c.r
	c.beats++
	r.contact = clock.Now()
	if c.confirms = m.Confirms; c.beats == 1 && (r.patience == 0 || r.torn) {
		return r.patience == 0 && !c.fresh // a fresh lease needs no renewal
	}
	if r.good = clock.Awake(); m.Flushing {
		r.notice.Begin("node "+r.h.nodeName(r.node)+" to store the command's writes", 0)
	} else {
		r.notice.End()
	}
	return true
}

// forwards reports whether a message of the caller is new to this course.
func (c *course) forwards(seq uint64) bool {
	switch {
	case seq == 0:
		return true
	case seq <= c.r.delivered, seq == c.sent:
		return false
	}
	if c.sent = seq; !c.confirms {
		c.r.confirm(seq)
	}
	return true
}

func (c *course) event(e *proto.Ending) jobapi.Event {
	ev := jobapi.Event{Ended: true, Code: e.Code, Signal: e.Signal, Text: e.Text, Taken: e.Taken}
	if e.Signal != 0 {
		ev.Code, ev.Cause = jobapi.CodeSignal+e.Signal, e.Cause(c.r.h.nodeName(c.r.node))
	}
	if e.State == jobstate.Killed && e.Code == 0 {
		ev.Code, ev.Signal = jobapi.CodeFailed, 0
	}
	c.r.destroyed = ev.Code == jobapi.CodeFailed && e.State != 0 && e.Text != ""
	h, root := c.r.h, c.r.l.Root
	switch {
	case e.State != 0 || e.Code != jobapi.CodeNotFound && e.Code != jobapi.CodeNotExecutable:
	case root != nil && root.Dir != "":
		ev.Text += fmt.Sprintf(" in its root %s (working directory %s)", root.Dir, c.r.l.Program.Cwd)
	case len(h.cfg.Members()) > 1:
		ev.Text += " on node " + h.nodeName(c.r.node)
	}
	return ev
}

// flow opens the inputs and outputs and carries them.
func (c *course) flow(ctx context.Context) {
	for fd := range ringbuf.Streams {
		if !c.r.l.Program.Carries(fd) {
			continue
		}
		c.wg.Go(func() { c.ended <- ended{fd, c.carry(ctx, fd)} })
	}
}

func (c *course) carry(ctx context.Context, fd int) error {
	dctx, cancel := context.WithTimeout(ctx, proto.DialTimeout)
	conn, err := c.r.h.cfg.RPC.Dial(dctx, c.r.node, proto.StreamIO)
	cancel()
	if err != nil {
		return err
	}
	defer conn.Close()
	if err := (&proto.Conn{Conn: conn}).Send(proto.IOHello{Job: c.r.l.Job, Incarnation: c.r.l.Incarnation, Stream: uint8(fd), Since: c.since}); err != nil {
		return err
	}
	conn.SetWriteDeadline(time.Time{})
	r := c.r.set.Rings[fd]
	if fd > 0 && c.r.l.Client != 0 {
		return proto.RelayRing(ctx, r, conn)
	}
	if fd > 0 {
		return proto.ReceiveRing(ctx, r, conn)
	}
	return proto.SendRing(ctx, r, conn, func(length uint64) { c.t.Send(proto.ToNode{Fin: &proto.Fin{Stream: 0, Length: length}}) })
}
