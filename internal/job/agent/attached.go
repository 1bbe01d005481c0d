package agent

import (
	"context"
	"fmt"
	"net"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/job/driver"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/proto"
	"github.com/unum-os/unum/internal/job/ringbuf"
)

// tellAfter is how long an attached job runs until the record is told of it. One that is
// over before is told once, not twice. Meanwhile its node knows it, which all who look for
// a job ask too, and its home, which says what became of it.
const tellAfter = 100 * time.Millisecond

// flow is a stream's way to the home.
type flow struct {
	cancel context.CancelFunc
	done   chan struct{}
	since  int64 // see proto.IOHello
}

// attachment supervises an attached job. It carries the job's streams to and from the home.
type attachment struct {
	j     *job
	begun chan struct{} // closed when the program runs
	done  chan struct{} // closed, under mu, when the home needs nothing more

	confirmed chan struct{} // closed, under mu, at the home's first answer

	mu     sync.Mutex   // guards what follows
	talk   *proto.Conn  // the control stream
	set    *ringbuf.Set // nil before the start, and after disconnect
	flows  [ringbuf.Streams]*flow
	seq    uint64        // of the caller's last message
	permit clock.Instant // until when a bound job may run
}

func newAttachment(j *job) *attachment {
	return &attachment{j: j, begun: make(chan struct{}), done: make(chan struct{}), confirmed: make(chan struct{})}
}

func (a *attachment) launch(ctx, base context.Context, t *proto.Conn, leave func()) {
	go func() { // the job outlives the connection, for as long as its lease
		a.run(base)
		leave()
		a.j.m.drivers[a.j.l.Driver].Prewarm()
	}()
	a.serve(ctx, t)
}

// run starts the job and supervises it to its end.
func (a *attachment) run(base context.Context) {
	j, stop, drained := a.j, a.killWith(base), false
	confirmed := a.awaitConfirmation()
	if confirmed && j.start() == nil {
		t := time.AfterFunc(tellAfter, func() {
			if !closed(j.over) && j.move.Status() == "" { // otherwise the cluster state knows more already
				j.m.cfg.Registry.Put(j.record())
				j.m.drivers[j.l.Driver].Prewarm() // its sandbox will not be free soon
			}
		})
		drained = a.attend(base)
		t.Stop()
	} else if confirmed && j.l.Caller != nil {
		a.awaitHome(base, nil) // it may learn why only after an outage
	}
	stop()
	a.disconnect()
	if task, ok := j.task.(driver.Recyclable); ok && drained {
		task.Recycle()
	} else if drained {
		a.end()
	}
}

func (a *attachment) supervise(base context.Context) {
	defer a.disconnect()
	defer a.killWith(base)()
	if a.attend(base) {
		a.end()
	}
}

// killWith kills the job when base ends or its caller has gone, until the returned function is called.
func (a *attachment) killWith(base context.Context) func() {
	ctx, cancel := context.WithCancel(base)
	go a.watchCaller(ctx)
	stop := context.AfterFunc(base, func() {
		if j := a.j; j.here() { // the memory of one that has moved may still be needed
			j.kill(proto.Killed(fmt.Sprintf("the job was killed: the daemon of node %v was stopped", j.m.cfg.Self)))
		}
	})
	return func() {
		stop()
		cancel()
	}
}

// attend waits for the job's end, and then until the home has all output or the lease has expired. It reports
// whether it has left a drained task, which may be recycled.
func (a *attachment) attend(base context.Context) (drained bool) {
	j := a.j
	close(a.begun)
	a.runUntil(0)
	exit, _ := j.await(context.Background(), a.stopped)
	if !j.moved() {
		if exit.Draining == nil { // nobody else will say where the output ends
			a.streams(func(s *ringbuf.Set) {
				for _, r := range s.Rings[1:] {
					if !r.Over() {
						r.End(r.At())
					}
				}
			})
		}
		j.conclude(exit, j.l.TypedOn(j.home) != j.m.cfg.Self) // a local caller sees the writes anyway
	}
	if j.fate.Moved != nil { // the home may have sent more before it learned that
		a.end()
		select {
		case <-a.done:
		case <-time.After(proto.LeaseBeat):
		}
		return false
	}
	if drained = a.awaitHome(base, exit.Draining) && exit.Draining != nil && !j.fate.Starved; !drained {
		a.end()
	}
	return drained
}

// awaitHome reports whether the home has received everything before the lease, the task or the daemon ended.
func (a *attachment) awaitHome(base context.Context, died <-chan struct{}) bool {
	for {
		left := a.j.lease.until().Sub(clock.Now())
		if left <= 0 {
			return false
		}
		select {
		case <-a.done:
			return true
		case <-died:
			return false
		case <-base.Done():
			select {
			case <-a.done:
			case <-time.After(proto.SendTimeout):
			}
			return false
		case <-time.After(left):
		}
	}
}

// end ends a task that only kept the streams.
func (a *attachment) end() {
	a.j.kill(nil)
	a.j.reap()
}

// stopped tells the home that the program was stopped. If the home is away, serve tells it later.
func (a *attachment) stopped(s *jobapi.Stopped) {
	a.j.mu.Lock()
	a.j.stopped = s
	a.j.mu.Unlock()
	a.mu.Lock()
	t := a.talk
	a.mu.Unlock()
	if t != nil {
		t.Send(proto.ToHome{Stopped: s})
	}
}

func (a *attachment) note() []byte {
	mt := a.j.meta.snapshot()
	mt.Past, mt.Size = int64(a.j.task.Handle().PastCPU), a.j.l.Program.Size
	mt.Record.State, mt.Record.Spec.Argv = jobstate.Running, nil // the task has the arguments
	if mt.Limit > 0 && mt.Until == 0 {
		mt.Until = int64(clock.Now().Add(time.Duration(mt.Limit)))
	}
	return wire.MustMarshal(mt)
}

func (a *attachment) save() error { return nil }

func (a *attachment) connect(set *ringbuf.Set) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.set = set
}

// disconnect ends the job's streams.
func (a *attachment) disconnect() {
	a.mu.Lock()
	set, flows, t := a.set, a.flows, a.talk
	a.set = nil
	a.mu.Unlock()
	for _, f := range flows {
		if f != nil {
			f.cancel()
			<-f.done
		}
	}
	if t != nil && closed(a.begun) {
		t.Conn.Close() // a home that has not everything asks again, and hears that the rest is gone
	}
	if set != nil {
		set.Close()
	}
}

// streams calls f with the job's streams, if it has any now.
func (a *attachment) streams(f func(*ringbuf.Set)) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.set != nil {
		f(a.set)
	}
}

// flow carries a stream over the connection until one of them ends, or the home
// opens another one for it.
func (a *attachment) flow(ctx context.Context, stream uint8, since int64, conn net.Conn) {
	select {
	case <-a.begun:
	case <-a.j.over:
		if !closed(a.begun) {
			return
		}
	case <-ctx.Done():
		return
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	f := &flow{cancel, make(chan struct{}), since}
	defer close(f.done)
	a.mu.Lock()
	set, before := a.set, a.flows[stream]
	current := set != nil && (before == nil || before.since <= since) // one from before an outage may come late
	if current {
		a.flows[stream] = f
	}
	a.mu.Unlock()
	if !current {
		return
	}
	if before != nil {
		before.cancel()
		<-before.done
	}
	if stream == 0 {
		if proto.ReceiveRing(ctx, set.Rings[0], a.j.move.Input(ctx, a.j.afterFiles(ctx, conn))) == ringbuf.ErrGone {
			<-ctx.Done() // the home hears of it by the control stream
		}
		return
	}
	proto.SendRing(ctx, set.Rings[stream], conn, func(length uint64) {
		a.mu.Lock()
		t := a.talk
		a.mu.Unlock()
		if t != nil { // else the home has not come back yet, and opens this stream anew
			t.Send(proto.ToHome{Fin: &proto.Fin{Stream: stream, Length: length}})
		}
	})
}

// serve speaks with the home of an attached job until the connection ends. Of two
// the later one counts: the home lost the first.
func (a *attachment) serve(ctx context.Context, t *proto.Conn) {
	defer context.AfterFunc(ctx, func() { t.Conn.Close() })()
	a.mu.Lock()
	before := a.talk
	a.talk = t
	late := a.set == nil && closed(a.begun) // disconnect was here
	a.mu.Unlock()
	if before != nil {
		before.Conn.Close()
	}
	if late {
		return
	}
	gone := make(chan struct{})
	go func() {
		defer close(gone)
		for {
			var msg proto.ToNode
			if t.Recv(&msg) != nil {
				return
			}
			if !a.repeated(msg.Seq) {
				a.obey(msg)
			}
			if msg.Seq != 0 {
				t.Send(proto.ToHome{Delivered: msg.Seq}) // the next beat notices a failure
			}
		}
	}()
	say := func(m proto.ToHome) {
		a.streams(func(s *ringbuf.Set) { m.Used = s.Rings[0].Used() })
		if t.Send(m) != nil {
			t.Conn.Close()
		}
	}
	var refused <-chan struct{} // the program reads no more
	var uses <-chan struct{}    // it has read some
	begun, over := a.begun, a.j.over
	started := func() {
		begun = nil
		a.streams(func(s *ringbuf.Set) { refused, uses = s.Rings[0].Gone(), s.Rings[0].Uses() })
		say(a.j.begunAs(nil))
		a.j.mu.Lock()
		stopped := a.j.stopped
		a.j.mu.Unlock()
		if stopped != nil {
			say(proto.ToHome{Stopped: stopped})
		}
	}
	tick := time.NewTicker(proto.LeaseBeat)
	defer tick.Stop()
	say(a.beat())
	for {
		select {
		case <-begun:
			started()
		case <-uses:
			say(proto.ToHome{})
		case <-refused:
			refused = nil
			say(proto.ToHome{NoInput: true})
		case <-over:
			over = nil
			if begun != nil && closed(begun) {
				started()
			}
			say(proto.ToHome{End: a.j.fate})
		case <-tick.C:
			say(a.beat())
		case <-gone:
			if over == nil && a.j.fate.Moved != nil {
				a.obey(proto.ToNode{Done: true})
			}
			return
		}
	}
}

// beat asks the home to renew the lease.
func (a *attachment) beat() proto.ToHome {
	j, now := a.j, clock.Now()
	stuck := closed(j.task.Done()) && !closed(j.over) && j.m.cfg.Session != nil && j.m.cfg.Session() <= now // a long flush is no outage
	return proto.ToHome{Time: int64(now), Confirms: true, Flushing: stuck}
}

// repeated reports whether a numbered message of the caller has arrived before.
func (a *attachment) repeated(seq uint64) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	last := a.seq
	a.seq = max(last, seq)
	return seq != 0 && seq <= last
}

func (a *attachment) closeOnce(c chan struct{}) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if !closed(c) {
		close(c)
	}
}

// obey does what a message of the home says.
func (a *attachment) obey(msg proto.ToNode) {
	switch {
	case msg.Echo != 0:
		now, until := clock.Now(), clock.Instant(msg.Echo).Add(a.j.lease.term())
		if clock.Instant(msg.Echo) > now {
			return // not a time this clock has shown
		}
		a.j.lease.advance(until)
		a.j.task.Renew(until)
		if msg.Permit != 0 {
			until = clock.Instant(msg.Echo).Add(time.Duration(msg.Permit))
		}
		a.runUntil(until)
		a.closeOnce(a.confirmed)
	case msg.Signal != 0 || msg.Window != nil || msg.Front:
		a.j.tell(jobapi.Tell{Signal: msg.Signal, Window: msg.Window, Front: msg.Front, Turn: msg.Turn})
	case msg.Gone == 1 || msg.Gone == 2:
		a.streams(func(s *ringbuf.Set) { s.Rings[msg.Gone].Refuse() })
	case msg.Fin != nil && msg.Fin.Stream == 0:
		a.j.endInput(func() { a.streams(func(s *ringbuf.Set) { s.Rings[0].End(msg.Fin.Length) }) })
	case msg.Done:
		if !closed(a.j.over) {
			a.j.kill(proto.Killed("the job's caller disconnected"))
		}
		a.closeOnce(a.done)
	}
}
