package home

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/patience"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/control/socket"
	"github.com/unum-os/unum/internal/job/checkpoint"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/proto"
	"github.com/unum-os/unum/internal/job/ringbuf"
)

// PlaceFunc chooses a node for a command. The receipt is the decision with its
// inputs, opaque here. No candidate left is an error, of class Busy or
// Unavailable.
type PlaceFunc func(ctx context.Context, d jobstate.Demand) (node ids.Node, receipt []byte, err error)

// Config is what New needs.
type Config struct {
	// Outages may be nil.
	Outages Outages

	Self     ids.Node
	RPC      proto.RPC
	Registry proto.Registry
	Log      *slog.Logger
	Place    PlaceFunc
	// Resolve finds a node by what people call it: n2, or a host name.
	Resolve func(name string) (ids.Node, error)
	// RunsJobs reports whether a member has a role that runs jobs. Nil: all have.
	RunsJobs func(ids.Node) bool
	// Members returns the nodes that run commands and are alive now.
	Members func() []ids.Node
	// Host returns the host name of a node for messages; "" if unknown.
	Host func(ids.Node) string
	// Explain turns a receipt into the text of `unum why`; JSON when asked.
	Explain func(receipt []byte, json bool) (string, error)
	// Shelf is where checkpoints are kept. Nil: there are none.
	Shelf *checkpoint.Store
	// Sockets forwards SSH agents. Nil: jobs cannot have one.
	Sockets Forwarder
	// Here has the jobs of this node, in which commands may be started.
	Here proto.LocalJobs
	// Clock gives the times of jobs; nil: the machine's.
	Clock clock.Clock
	// People says who is who. Nil: numbers mean the same everywhere.
	People proto.People
	// KeepRoom has the queue allocate a node for a job that is about to migrate there, if the job needs that. NoRoom lists
	// the nodes for which it would fail. Both may be nil.
	KeepRoom func(ctx context.Context, job ids.Job, to ids.Node) (done func(failure error), err error)
	NoRoom   func(context.Context, ids.Job) []ids.Node
	// Admit applies the limits of users. Nil: there are none.
	Admit AdmitFunc
	// Crowding returns Candidate.Crowding for a replica of a service.
	Crowding func(service string, job ids.Job) map[ids.Node]int
	// Held reports whether a waiting replica of a service must not get a node yet.
	Held func(service string, job ids.Job) bool
	// Uptime returns how long a node's daemon has run, if it answers. Only containers need it.
	Uptime func(context.Context, ids.Node) (_ time.Duration, answers bool)
	// Patience returns the cluster's patience. Nil: 0.
	Patience func() time.Duration
	// Degraded reports whether Place may lack a node because of an outage. Nil: never.
	Degraded func() bool
}

const (
	// maxOffers bounds the nodes asked for one command.
	maxOffers = 8
	// watchTick is how often silence is looked for; two looks in a row decide, so
	// that a home that was stopped itself first reads what is waiting for it.
	watchTick = 250 * time.Millisecond

	// maxWords bounds the arguments and variables of a command: the kernel takes fewer,
	// with the usual limit of a stack.
	maxWords = 1 << 18
	// maxNamed bounds the nodes that a request excludes, and the labels it asks for.
	maxNamed = 1 << 12
	// maxLimits bounds its resource limits: the kernel has so many.
	maxLimits = 16
)

// Home is the home side of commands typed on this node.
type Home struct {
	cfg       Config
	sleepers  Sleepers     // may be nil
	attending atomic.Int32 // calls of Run
	callers   callers
}

// New returns the home side. It starts nothing.
func New(cfg Config) *Home {
	if cfg.Clock == nil {
		cfg.Clock = clock.Real
	}
	if cfg.Patience == nil {
		cfg.Patience = func() time.Duration { return 0 }
	}
	h := &Home{cfg: cfg, callers: callers{daemon: rand.Uint64(), jobs: map[ownedJob]*callerEntry{}, absent: map[uint32]int{}}}
	cfg.RPC.Handle(proto.MethodAbandoned, h.callers.handleAbandoned)
	return h
}

// nodeName is how a node appears in sentences.
func (h *Home) nodeName(n ids.Node) string {
	if h.cfg.Host != nil {
		if s := h.cfg.Host(n); s != "" && s != n.String() {
			return fmt.Sprintf("%v (%s)", n, s)
		}
	}
	return n.String()
}

// Run runs a command for the user peer and tells how it ended, which is always
// something to tell the caller; for a detached one it tells that it has started. set
// are the streams of an attached one, whose start is told too. Messages of the caller
// come through tells. The end of ctx is the caller's going away, and kills the command; but see
// ErrCallerAway. tell may be called concurrently.
func (h *Home) Run(ctx context.Context, peer socket.Cred, a *jobapi.Ask, set *ringbuf.Set, tells <-chan jobapi.Tell, tell func(jobapi.Event)) {
	h.attending.Add(1)
	defer h.attending.Add(-1)
	limit, began, again := h.patienceOf(a), clock.Awake(), a.Again
	var notice *Notice
	if limit > 0 {
		notice = NewNotice(tell)
		defer notice.End()
	}
	// Each attempt has its own job ID, because a node may still hold the previous one.
	for pause, retry := RetryPauses(), false; ; again, retry = nil, true {
		ask := *a
		ask.Again = again
		r := &run{h: h, ask: &ask, set: set, tells: tells, tell: tell, began: h.cfg.Clock.Wall().UnixNano(), patience: limit, notice: notice}
		if !retry {
			notice.Begin(aMajority, 0)
		}
		ev, ok := r.prepare(ctx, peer)
		attempt, leave := ctx, func() {}
		if ok {
			if !retry {
				notice.End() // waking a node is no outage
			}
			attempt, leave = h.callers.attend(ctx, r)
			if a.Program.Child != nil {
				ev = r.runChild(attempt, peer)
			} else {
				leavePart := r.joinAllocation(attempt, peer)
				ev = r.attempt(attempt)
				leavePart()
			}
		} else if a.Program.Child != nil && again == nil {
			ev = r.stay(jobstate.StayRefused, ev.Text)
		}
		waited := clock.Awake().Sub(began)
		if r.awaits == "" || waited >= limit || attempt.Err() != nil {
			r.end(attempt, ev)
			leave()
			return
		}
		leave()
		notice.Begin(r.awaits, waited)
		pause.Wait(ctx)
	}
}

// prepare fills in the launch, or returns why it cannot.
func (r *run) prepare(ctx context.Context, peer socket.Cred) (_ jobapi.Event, ok bool) {
	h, a := r.h, r.ask
	r.l = proto.Launch{Incarnation: 1, UID: peer.UID, GID: peer.GID, Groups: peer.Groups, Program: a.Program,
		Detach: a.Detach, Name: a.Name, Timeout: a.Timeout, Pinned: a.On != "", Memory: a.Memory, Every: a.Every, Patience: a.Patience, Movable: a.Movable, Limits: a.Limits(), Allocation: allocationOf(a)}
	if r.l.Allocation != 0 {
		a.On = h.hostOfAllocation(a.On)
	}
	if peer.Client != 0 {
		r.l.Client, r.l.Guest, r.l.Program.Pipes = peer.Client, true, nil
	} else {
		r.l.Parent, r.l.Guest, r.launcher = h.parentOf(a, peer.PID), h.cfg.Here.InBorrowingJob(peer.PID), NewLauncher(a, peer)
	}
	if !a.Detach {
		r.l.Patience = patience.Of(r.patience)
	}
	if r.patience > 0 {
		r.l.Caller = r.describeCaller(peer)
	}
	err := h.vouch(ctx, &r.l)
	if a.Again != nil {
		for pause, began := RetryPauses(), clock.Awake(); errs.Transient(err) && clock.Awake().Sub(began) < r.patience && pause.Wait(ctx); {
			err = h.vouch(ctx, &r.l)
		}
		if err != nil {
			return failed(err), false // a retry would start the command again
		}
		r.l.Job, r.committed = ids.Job(a.Again.Job), true
	} else if err != nil {
		return r.hindered(err, aMajority), false
	} else if err := r.pinTransaction(); err != nil {
		return failed(err), false
	} else if err := r.chooseRoot(); err != nil {
		return failed(err), false
	} else if err := r.chooseMounts(ctx); err != nil {
		return r.hindered(err, aMajority), false
	} else if err := r.chooseNetwork(ctx, peer); err != nil {
		return r.hindered(err, aMajority), false
	} else if r.l.Job, err = h.cfg.Registry.NewID(ctx); err != nil {
		return r.hindered(errs.Wrap(err, "allocate a job ID", ""), aMajority), false
	} else if err := r.forwardSSHAgent(ctx); err != nil {
		return r.hindered(err, aMajority), false
	}
	return jobapi.Event{}, true
}

// attempt starts the command or reattaches to it, and returns its end.
func (r *run) attempt(ctx context.Context) jobapi.Event {
	switch at := r.ask.Again; {
	case at == nil:
		r.contact = clock.Now()
		return r.start(ctx, r.ask.CPUs, r.ask.Memory)
	case at.Abandon: // its node will ask
		return failed(errCallerGone)
	}
	r.begun = !r.ask.Patient // a patient caller may have reattached before the start
	ev, err := r.on(ctx, ids.Node(r.ask.Again.Node))
	if err != nil {
		r.awaits = anyNode
		return failed(err)
	}
	return ev
}

// parent returns the job in which a command was typed, 0 if in none.
func parent(env [][]byte) ids.Job {
	for _, e := range env {
		if v, ok := bytes.CutPrefix(e, []byte("UNUM_JOB=")); ok {
			n, _ := strconv.ParseUint(string(v), 10, 64)
			return ids.Job(n)
		}
	}
	return 0
}

func failed(err error) jobapi.Event {
	return jobapi.Event{Ended: true, Code: jobapi.CodeFailed, Text: err.Error()}
}

// run is one command on its way.
type run struct {
	h     *Home
	ask   *jobapi.Ask
	l     proto.Launch
	set   *ringbuf.Set // nil for a detached command
	tells <-chan jobapi.Tell
	tell  func(jobapi.Event)
	began int64 // Unix nanoseconds

	processor string // of the checkpoint from which it goes on

	node  ids.Node      // that was offered the command last
	good  clock.Instant // when all ways to it were last seen to work
	begun bool          // the caller knows that it has started
	ended bool          // the caller knows how it ended

	release func(started bool) // see AdmitFunc
	part    proto.Part         // nil unless it is one, and its end has yet to be heard

	launcher Launcher

	patience  time.Duration
	notice    *Notice
	committed bool          // a node may have started the command
	awaits    string        // if set, the attempt has started nothing, and may succeed once this is available
	torn      bool          // the previous course lost a stream, so mere contact is no progress
	delivered uint64        // the last Tell.Seq that was confirmed
	contact   clock.Instant // when the attempt began, or its node was last heard; 0 while reattaching
	destroyed bool          // the command ended with its node, its lease or its node's session
}

// end tells the caller how the command ended, once. What has come of its output is
// then all: no stream of a course may still be open, unless it is at its end.
func (r *run) end(ctx context.Context, ev jobapi.Event) {
	if r.ended || r.callerAway(ctx) {
		return
	}
	r.ended = true
	if ctx.Err() == nil && (r.destroyed || r.awaits != "" && r.node != 0) {
		r.loseParent(ev.Text)
	}
	r.notice.End()
	EndStreams(r.set)
	r.h.cfg.Here.RefreshRoot(r.l.Parent)
	ev.Job, ev.Node = uint64(r.l.Job), uint64(r.node)
	r.tell(ev)
}

// place offers the command to one node after the other until one takes it.
func (r *run) place(ctx context.Context) jobapi.Event {
	h := r.h
	d := jobstate.Demand{UID: r.l.UID, Argv: r.l.Program.Argv, Cwd: r.l.Program.Cwd, CPUs: r.ask.CPUs, Memory: r.ask.Memory, Labels: r.ask.Labels}
	d.Processor, d.Only = r.l.Processor(r.processor), r.l.Root.Pin()
	for _, name := range r.ask.NotOn {
		n, err := h.cfg.Resolve(name)
		if err != nil {
			return failed(err)
		}
		d.NotOn = append(d.NotOn, n)
	}
	wants := &jobstate.Demand{Only: d.Only, NotOn: d.NotOn, CPUs: d.CPUs, Memory: d.Memory, Labels: d.Labels}
	if r.ask.Restart {
		r.l.Restart = wants
	}
	if len(d.NotOn)+len(d.Labels) > 0 || d.CPUs > 0 || d.Memory > 0 {
		r.l.Wants = wants
	}
	var last error
	unreachable := false // some node did not answer
	var lack []ids.Node  // those that do not seem to have what the command needs
	for began, busy := clock.Now(), 0; busy < maxOffers; {
		var node ids.Node
		var err error
		if r.ask.On != "" {
			if node, err = h.cfg.Resolve(r.ask.On); err != nil {
				return failed(err)
			}
			if h.cfg.RunsJobs != nil && !h.cfg.RunsJobs(node) {
				return failed(errs.E(errs.Invalid, "", "", "%s runs no jobs: it is a client or a witness", h.nodeName(node)).WithRemedy("unum nodes"))
			}
			if h.sleepers != nil {
				if err := h.sleepers.WakeNode(ctx, node); err != nil {
					return failed(err)
				}
			}
		} else if node, r.l.Receipt, err = r.placeOrWake(ctx, d, len(lack) == 0); err != nil {
			if len(lack) == 0 {
				if unreachable || h.cfg.Degraded != nil && h.cfg.Degraded() {
					r.awaits = anyNode
				}
				return failed(errors.Join(err, last))
			}
			// One starts it all the same, and it runs, or fails as it would without Unum: the node
			// where it was typed, unless its user wants it elsewhere.
			node, r.l.Pinned, r.l.Blind = h.cfg.Self, true, true
			if slices.Contains(d.NotOn, h.cfg.Self) || len(d.Labels) > 0 || d.Memory > 0 {
				node = lack[0]
			}
		}
		ev, err := r.on(ctx, node)
		if err == nil {
			return ev
		}
		last = fmt.Errorf("%s: %w", h.nodeName(node), err)
		if unreachable = unreachable || errs.Transient(err); err == errUnanswered {
			return r.hindered(last, "node "+h.nodeName(node))
		}
		if r.ask.On != "" && errs.Has(err, errs.Unavailable) && clock.Now().Sub(began) < proto.DialTimeout && slices.Contains(h.cfg.Members(), node) {
			select {
			case <-time.After(goOn): // it lives, and has much to do, or its daemon starts
				continue
			case <-ctx.Done():
			}
		}
		if r.l.Pinned || ctx.Err() != nil {
			return r.hindered(last, "node "+h.nodeName(node))
		}
		if errors.As(err, new(lacking)) {
			lack = append(lack, node)
		} else {
			busy++
		}
		d.Not = append(d.Not, node)
		if more := last.Error(); len(r.l.Declined)+len(more) < proto.MaxReason {
			r.l.Declined = strings.TrimPrefix(r.l.Declined+"; "+more, "; ")
		}
	}
	return r.hindered(fmt.Errorf("none of the %d nodes asked took the command; the last was %w", len(d.Not), last), anyNode)
}

// lacking is the refusal of a node that does not have what a command needs: its directory,
// its program, or what that is run by. It says what.
type lacking string

func (l lacking) Error() string { return string(l) }

var (
	// errBroken says that the way to a node that may have the command broke.
	errBroken = errors.New("the connection broke")
	// errTorn says that a stream ended before its end.
	errTorn = errors.New("part of the output was lost in transit")

	errCallerGone = errs.E(errs.Interrupted, "", "", "the caller disconnected")
)

// goOn is the pause before a way that broke is opened again: its node, or the daemon
// there, may be starting.
const goOn = 50 * time.Millisecond

// on runs the command on node. When the way there breaks, an attached command goes on
// by another one, until its lease has certainly ended. An
// error means that the node has certainly not started it: another may be asked.
func (r *run) on(ctx context.Context, node ids.Node) (jobapi.Event, error) {
	r.node, r.good = node, clock.Awake()
	goes := func() proto.ToNode {
		return proto.ToNode{Again: &proto.Reattach{Job: r.l.Job, Incarnation: r.l.Incarnation, UID: r.l.UID}}
	}
	first := proto.ToNode{Launch: &r.l}
	if r.ask.Again != nil {
		first = goes()
	}
	for pause := RetryPauses(); ; first = goes() {
		ev, err := r.offer(ctx, r.node, first)
		broke := err == errBroken || err == errTorn
		silence := clock.Awake().Sub(r.good)
		switch r.torn = err == errTorn; {
		case err == nil:
			return ev, nil
		case broke && !r.committed:
			return ev, errUnanswered
		case err == errGone, (broke || first.Again != nil) && !r.ask.Detach && r.found(ctx):
			continue
		case first.Launch != nil && !broke, errors.As(err, new(lacking)):
			r.withdraw()
			return ev, err
		case errs.Has(err, errs.NotFound), errs.Has(err, errs.Permission):
			r.destroyed = errs.Has(err, errs.NotFound)
			return failed(err), nil
		case r.ask.Detach, silence > jobapi.GiveUpAfter(r.patience), silence > proto.Silence && r.removed():
			return r.lost(err), nil
		case silence < proto.Silence:
			pause.Reset()
		}
		r.notice.Begin("node "+r.h.nodeName(r.node), silence)
		if !pause.Wait(ctx) {
			return failed(ctx.Err()), nil
		}
	}
}

// offer opens a way to the node and follows the command there to its end.
func (r *run) offer(ctx context.Context, node ids.Node, first proto.ToNode) (jobapi.Event, error) {
	dctx, dialed := context.WithTimeout(ctx, proto.DialTimeout)
	conn, err := r.h.cfg.RPC.Dial(dctx, node, proto.StreamJob)
	dialed()
	if err != nil && first.Again != nil {
		err = errBroken // whatever the reason: it may be starting
	}
	if err != nil {
		return jobapi.Event{}, err
	}
	defer conn.Close()
	t := &proto.Conn{Conn: conn}
	if first.Launch != nil && r.patience == 0 { // the node will not wait for a confirmation
		if err := r.commit(ctx); err != nil {
			return jobapi.Event{}, err
		}
	}
	if err := t.Send(first); err != nil {
		if errs.Has(err, errs.TooLarge) {
			return failed(errs.E(errs.TooLarge, "", "", "arguments and environment exceed %d bytes", proto.MaxMessage)), nil
		}
		return jobapi.Event{}, errBroken // it may have arrived. The node kills what has no home.
	}
	c := &course{r: r, t: t, fresh: first.Launch != nil, msgs: make(chan proto.ToHome, 16), ended: make(chan ended, ringbuf.Streams)}
	sctx, cancel := context.WithCancel(ctx)
	defer func() {
		cancel()
		conn.Close()
		c.wg.Wait()
	}()
	c.wg.Go(func() { // the node's messages; ends with t
		defer close(c.msgs)
		for {
			var m proto.ToHome
			if err := t.Recv(&m); err != nil {
				return
			}
			select {
			case c.msgs <- m:
			case <-sctx.Done():
				return
			}
		}
	})
	ev, err := c.follow(ctx, sctx)
	if err == nil && r.set != nil && r.whole() {
		if ctx.Err() == nil {
			r.free()
		}
		r.end(ctx, ev)
	}
	if (err == nil || errors.As(err, new(lacking))) && r.set != nil && !r.callerAway(ctx) {
		t.Send(proto.ToNode{Done: true})
	}
	return ev, err
}

// whole reports whether all output is in the caller's hands.
func (r *run) whole() bool {
	for fd := 1; fd < ringbuf.Streams; fd++ {
		if r.l.Program.Carries(fd) && !r.set.Rings[fd].Over() {
			return false
		}
	}
	return true
}

// remark says what a person may not expect of a command that has started: that the program
// is another there, and that files which it writes beside it stay there.
func (r *run) remark(m *proto.ToHome) string {
	differs := m.Differs
	switch {
	case m.Borrows != 0 && r.ask.Detach:
		return fmt.Sprintf("the job runs on node %s with the files of %s, and ends if that node goes down; --root here or a root in /unum avoids this", r.h.nodeName(r.node), r.h.nodeName(m.Borrows))
	case r.ask.Again == nil && r.ask.On == "" && r.l.Root.Pin() != 0:
		return fmt.Sprintf("the job stays on node %s, because it mounts a path outside /unum", r.h.nodeName(r.node))
	case r.ask.Again != nil, m.Borrows != 0, r.l.Root != nil && r.l.Like == nil:
		return ""
	case r.l.Like != nil && r.l.Like.Dir != "": // it is the same directory
		return differs
	}
	if p := &r.l.Program; r.l.Every > 0 && !p.InTree() && len(p.Cwd) > 1 {
		return fmt.Sprintf("the job works in %s, which is outside /unum: checkpoints omit what it writes there, so it may fail after a restore if it needs those files", p.Cwd)
	}
	if p := &r.l.Program; r.ask.On != "" || r.node == r.l.TypedOn(r.h.cfg.Self) || p.InTree() || len(p.Cwd) < 2 {
		return differs
	}
	cwd := fmt.Sprintf("the job runs on node %s, in that node's own %s: only files under /unum are the same on all nodes", r.h.nodeName(r.node), r.l.Program.Cwd)
	if differs != "" {
		cwd += "; " + differs
	}
	return cwd
}

// lost is the end of a command of which nobody knows more, and why.
func (r *run) lost(why error) jobapi.Event {
	r.release = nil // the job may still run
	r.destroyed = true
	name := r.h.nodeName(r.node)
	text := fmt.Sprintf("node %s became unresponsive: whether the command ended there is unknown; if it still runs, it is killed within %d s", name, int(proto.LeaseTerm.Seconds()))
	switch {
	case r.ask.Detach:
		text = fmt.Sprintf("node %s became unresponsive: it is unknown whether the command was started; see unum ps", name)
	case why == errTorn:
		text = fmt.Sprintf("%v from node %s", errTorn, name)
	case r.patience > 0 && r.removed():
		text = fmt.Sprintf("node %s became unresponsive and was removed from the cluster: whether the command ended there is unknown", name)
	}
	if !r.ask.Detach && r.ask.Again == nil { // whose job that is only its node knows, which tells the record, as who buries the node does
		now := r.h.cfg.Clock.Wall().UnixNano()
		r.h.cfg.Registry.Put(jobstate.Job{
			ID: r.l.Job, Incarnation: r.l.Incarnation, Home: r.h.cfg.Self, Node: r.node, State: jobstate.Lost, Receipt: r.l.Receipt, Start: r.began, End: now, Text: text,
			Spec: jobstate.Spec{UID: r.l.UID, Argv: r.l.Program.Argv, Cwd: r.l.Program.Cwd, Name: r.l.Name},
		})
	}
	return jobapi.Event{Ended: true, Code: jobapi.CodeFailed, Text: text}
}
