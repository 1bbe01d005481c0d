package relay

import (
	"context"
	"errors"
	"sync"
	"syscall"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/control/socket"
	"github.com/unum-os/unum/internal/job/home"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/ringbuf"
)

const (
	// homeLag is how long a home may renew a job's lease before it notices that the client's link is dead.
	homeLag = 10 * time.Second
	// detectLag is about how long a client's link has been dead when its streams fail.
	detectLag = 2 * time.Second
	// abandonWait is how long the end of a request, and thus of the daemon, waits to tell the home that the caller has gone.
	abandonWait = 2 * time.Second
)

// attached is an attached command on a client. It outlives its requests to storage nodes.
type attached struct {
	c        *Client
	caller   socket.Cred
	ask      *jobapi.Ask // its Again is set once the command may have started
	set      *ringbuf.Set
	tells    <-chan jobapi.Tell
	tell     func(jobapi.Event)
	launcher home.Launcher
	notice   *home.Notice
	contact  clock.Instant // when a home last served the command
}

// patience returns how long the command waits for a storage node.
func (a *attached) patience() time.Duration {
	switch {
	case !a.ask.Patient:
		return 0
	case a.ask.Again != nil:
		return a.ask.Again.Patience.Or(0)
	}
	return a.ask.Patience.Or(a.c.cfg.Patience())
}

// run returns the command's last event.
func (a *attached) run(ctx context.Context) (ev jobapi.Event, err error) {
	if a.patience() > 0 {
		a.notice = home.NewNotice(a.tell)
		defer a.notice.End()
	} else if a.ask.Again != nil {
		return ev, errs.E(errs.NotSupported, "", "", "the command was killed: without patience, it does not survive a restart of a client's daemon")
	}
	a.contact = clock.Awake()
	for pause := home.RetryPauses(); ; {
		if ev, err = a.request(ctx); err == nil {
			return ev, nil
		}
		if !a.waits(err) || !pause.Wait(ctx) {
			break
		}
	}
	if a.ask.Again != nil && a.patience() > 0 && !a.c.leavesCommand(ctx) {
		a.abandon(context.WithoutCancel(ctx))
	}
	if !errors.As(err, new(notSent)) && errs.Transient(err) && (a.ask.Again != nil || !a.ask.Patient) {
		err = errs.E(errs.Unavailable, "", "", "%s: whether the command ended is unknown; if it still runs, it is killed", errs.Line(err)).
			WithRemedy("unum run --detach or unum submit, for jobs that outlast a connection")
	}
	return ev, err
}

// waits reports whether another request follows one that has failed.
func (a *attached) waits(err error) bool {
	what, limit, passes := "a server node", a.patience(), errs.Transient(err)
	if at := a.ask.Again; at != nil && limit > 0 {
		home := ids.Node(at.Home)
		what, limit = "node "+home.String(), jobapi.GiveUpAfter(limit)+homeLag
		passes = (passes || errs.Has(err, errs.Busy)) && a.c.cfg.IsMember(home) // it may still count the lost requests
	}
	waited := clock.Awake().Sub(a.contact)
	if !passes || waited >= limit {
		return false
	}
	a.notice.Begin(what, max(waited, detectLag))
	return true
}

// notSent is the error of a new command that no storage node has taken.
type notSent struct{ error }

func (e notSent) Unwrap() error { return e.error }

// request starts or reattaches the command, and follows it until it or the connection ends.
func (a *attached) request(ctx context.Context) (jobapi.Event, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	open := a.start
	if a.ask.Again != nil {
		open = a.reattach
	}
	r, err := open(ctx)
	if err != nil {
		return jobapi.Event{}, err
	}
	if r.first != nil && r.first.typ != frameDone && a.notice != nil {
		a.notice.End()
		a.tell(jobapi.Event{Status: &jobapi.Status{Waiting: new("")}}) // the previous request's home may have begun a wait
		defer func() { a.contact = clock.Awake() }()
	}
	return a.follow(ctx, r)
}

// start sends a new command.
func (a *attached) start(ctx context.Context) (*reply, error) {
	if err := a.c.prepare(ctx); err != nil {
		return nil, notSent{err}
	}
	r, err := a.c.open(ctx, a.caller, jobapi.Verb, wire.MustMarshal(a.ask))
	if err != nil {
		return nil, notSent{err}
	}
	return r, nil
}

// reattach asks the command's home to continue where this client's rings are.
func (a *attached) reattach(ctx context.Context) (*reply, error) {
	at := a.ask.Again
	if !at.Abandon { // the rings may be closed by then
		at.Offsets = [...]uint64{a.set.Rings[0].Taken(), a.set.Rings[1].At(), a.set.Rings[2].At()}
	}
	return a.c.openAt(ctx, []ids.Node{ids.Node(at.Home)}, a.caller, jobapi.Verb, wire.MustMarshal(a.ask))
}

// abandon tells the home that the caller has gone. It keeps trying in the background until the job's lease has ended.
func (a *attached) abandon(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, jobapi.GiveUpAfter(a.patience())+homeLag-clock.Awake().Sub(a.contact))
	if a.c.abandoning.Add(1) > maxHomes*MaxRequests {
		cancel()
	}
	a.ask.Again.Abandon = true
	go func() {
		defer a.c.abandoning.Add(-1)
		defer cancel()
		for pause := home.RetryPauses(); ctx.Err() == nil; pause.Wait(ctx) {
			if r, err := a.reattach(ctx); err == nil && r.first != nil {
				return
			}
		}
	}()
	clock.Sleep(ctx, abandonWait)
}

// follow carries the command's streams, signals and events over one request, and returns the last event.
func (a *attached) follow(ctx context.Context, r *reply) (jobapi.Event, error) {
	b := newBridge(ctx, r.conn, a.set, false)
	events := make(chan jobapi.Event)
	var wg sync.WaitGroup
	wg.Go(func() { a.control(r, events) })
	defer func() {
		r.Close()
		close(events)
		wg.Wait()
		b.stop()
	}()
	for {
		m, err := r.next()
		if err != nil {
			return jobapi.Event{}, err
		}
		a.set.Rings[0].Use(m.Used)
		switch {
		case m.typ == frameDone:
			return jobapi.Event{}, m.refusal()
		case m.typ != frameEvent:
			if err := b.handle(m); err != nil {
				return jobapi.Event{}, err
			}
		case m.Event.Ended:
			if b.outputs.Wait(); ctx.Err() != nil {
				return jobapi.Event{}, ctx.Err()
			}
			if a.ask.Patient {
				r.send(message{typ: frameAck})
			}
			return m.Event, nil
		default:
			events <- m.Event
		}
	}
}

// control passes events to the caller and its signals to the home, until events is closed. follow reports a lost connection.
func (a *attached) control(r *reply, events <-chan jobapi.Event) {
	tick := time.NewTicker(pollEvery)
	defer tick.Stop()
	for started := false; ; {
		select {
		case ev, ok := <-events:
			switch started = started || ev.Status == nil; {
			case !ok:
				return
			case locates(ev):
				ev.Status.Location.Home = uint64(r.home)
				if a.ask.Again = ev.Status.Location; a.ask.Again.Job == 0 {
					a.ask.Again = nil
				}
				a.tell(ev)
				r.send(message{typ: frameAck})
			case ev.Stopped == nil || a.launcher.Hears(ev.Stopped):
				a.tell(ev)
			}
		case t := <-a.tells:
			a.launcher.Says(t)
			r.send(message{typ: frameTell, Tell: t})
		case <-tick.C:
			if started && a.launcher.NewlyStopped() {
				r.send(message{typ: frameTell, Tell: jobapi.Tell{Signal: int(syscall.SIGSTOP)}})
			}
		}
	}
}

func locates(ev jobapi.Event) bool { return ev.Status != nil && ev.Status.Location != nil }
