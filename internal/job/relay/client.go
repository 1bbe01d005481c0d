package relay

import (
	"context"
	"fmt"
	"net"
	"slices"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/unum-os/unum/internal/auth/principal"
	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/control/socket"
	"github.com/unum-os/unum/internal/job/home"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/ringbuf"
)

const (
	// connectWait is how long a request waits for any storage node, in case the network has just returned.
	connectWait = 1500 * time.Millisecond
	// pollEvery is how often it checks meanwhile, and how often the caller of a job is checked for being stopped.
	pollEvery = 250 * time.Millisecond
	// maxHomes bounds the storage nodes that are tried for one request.
	maxHomes = 3
)

// ClientConfig holds the dependencies of a Client.
type ClientConfig struct {
	Self ids.Node
	Dial func(ctx context.Context, to ids.Node, service string) (net.Conn, error)
	// Homes lists the connected storage nodes, the preferred one first.
	Homes func() []ids.Node
	// Login returns the credential of a local process.
	Login func(socket.Cred) (principal.Principal, principal.Proof, error)
	// BeforeJob is called before a job is started or submitted, to send the changes that it may need. An error
	// refuses the job.
	BeforeJob func(context.Context) error
	// Patience returns the cluster's patience.
	Patience func() time.Duration
	// IsMember reports whether a node still belongs to the cluster.
	IsMember func(ids.Node) bool
}

// Client relays the requests of a client node's users.
type Client struct {
	cfg        ClientConfig
	abandoning atomic.Int32 // jobs whose home has yet to learn that their caller has gone
	restarting atomic.Bool  // see ExpectRestart
}

// NewClient returns a Client.
func NewClient(cfg ClientConfig) *Client { return &Client{cfg: cfg} }

// ExpectRestart says that this daemon is about to end, and that another follows. Attached commands then stay as after a
// crash, so that their callers can reattach. The jobs of callers that end meanwhile run until their patience ends.
func (c *Client) ExpectRestart() { c.restarting.Store(true) }

// leavesCommand reports whether the command of a request stays for the next daemon.
func (c *Client) leavesCommand(ctx context.Context) bool {
	return ctx.Err() != nil && c.restarting.Load()
}

// Register adds the relayed requests to the control socket and its API.
func (c *Client) Register(s *socket.Server, calls *api.Server) {
	serve := home.RunHandler(c.check, c.run)
	run := func(ctx context.Context, caller *socket.Conn, req []byte) error {
		err := serve(ctx, caller, req)
		if err == nil && c.leavesCommand(ctx) { // the caller would take an answer without an exit for a malformed one
			err = errs.E(errs.Unavailable, "", "", "the daemon is restarting")
		}
		return err
	}
	for _, verb := range jobapi.RunVerbs {
		s.Handle(verb, run)
	}
	s.Handle(jobapi.VerbImages, func(ctx context.Context, caller *socket.Conn, _ []byte) error {
		return c.exchange(ctx, caller.Peer, jobapi.VerbImages, nil, func(b []byte) error { return caller.Send(b) })
	})
	calls.Relay = c.call
}

// homes waits briefly for a storage node, and returns those to try.
func (c *Client) homes(ctx context.Context) ([]ids.Node, error) {
	ctx, cancel := context.WithTimeout(ctx, connectWait)
	defer cancel()
	for {
		if nodes := c.cfg.Homes(); len(nodes) > 0 {
			return nodes[:min(len(nodes), maxHomes)], nil
		}
		if !clock.Sleep(ctx, pollEvery) {
			return nil, errs.E(errs.Unavailable, "", "", "this client is not connected to any server node").WithRemedy("unum status")
		}
	}
}

// prepare precedes a job.
func (c *Client) prepare(ctx context.Context) error {
	if _, err := c.homes(ctx); err != nil {
		return err
	}
	if err := c.cfg.BeforeJob(ctx); err != nil {
		return fmt.Errorf("the job was not started, because this client's changes to /unum have not reached the cluster: %w", err)
	}
	return nil
}

// reply is the stream of a request that a storage node has taken.
type reply struct {
	*conn
	home  ids.Node
	first *message
}

// next returns the next frame.
func (r *reply) next() (message, error) {
	if m := r.first; m != nil {
		r.first = nil
		return *m, nil
	}
	m, err := r.recv(wire.MaxFrame)
	if err != nil {
		err = errs.E(errs.Unavailable, "", "", "the connection to node %v was lost", r.home)
	}
	return m, err
}

// open sends a request to one storage node after another, until one does not decline it. The end of ctx closes
// the stream.
func (c *Client) open(ctx context.Context, caller socket.Cred, method string, body []byte) (*reply, error) {
	if limit := wire.MaxFrame - maxSmallFrame; len(body) > limit {
		return nil, errs.E(errs.TooLarge, "", "", "arguments and environment exceed %d bytes", limit)
	}
	homes, err := c.homes(ctx)
	if err != nil {
		return nil, err
	}
	return c.openAt(ctx, homes, caller, method, body)
}

func (c *Client) openAt(ctx context.Context, homes []ids.Node, caller socket.Cred, method string, body []byte) (*reply, error) {
	_, proof, err := c.cfg.Login(caller)
	if err != nil {
		return nil, err
	}
	for _, home := range homes {
		r := &reply{conn: &conn{}, home: home}
		if r.Conn, err = c.cfg.Dial(ctx, home, jobstate.RelayService); err != nil {
			continue
		}
		context.AfterFunc(ctx, func() { r.Close() })
		// If sending fails, the answer or its absence says why.
		r.send(message{typ: frameHello, Method: method, Proof: proof})
		r.send(message{typ: frameRequest, body: body})
		m, lost := r.next()
		if lost != nil {
			r.Close() // the caller's first read fails too
			return r, nil
		}
		if err = m.Failure.err(); err == nil || !m.Declined {
			r.first = &m
			return r, nil
		}
		r.Close()
	}
	return nil, err
}

// exchange sends a request and passes each response to take.
func (c *Client) exchange(ctx context.Context, caller socket.Cred, method string, body []byte, take func([]byte) error) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	r, err := c.open(ctx, caller, method, body)
	for err == nil {
		var m message
		switch m, err = r.next(); {
		case ctx.Err() != nil:
			return ctx.Err()
		case err != nil:
		case m.typ == frameDone:
			return m.Failure.err()
		default:
			err = take(m.body)
		}
	}
	return err
}

// call implements api.RelayFunc.
func (c *Client) call(ctx context.Context, m api.Method, req proto.Message, send func(proto.Message) error) error {
	caller := api.LocalPeer(ctx)
	who, _, err := c.cfg.Login(caller)
	if err != nil {
		return err
	}
	if submit, ok := req.(*api.SubmitRequest); ok {
		submit.On, submit.NotOn = c.absolute(submit.On...), c.absolute(submit.NotOn...)
		if err := c.prepare(ctx); err != nil {
			return errs.E(errs.IO, "", "", "%s", err) // unum submit takes a transient class for an unknown outcome
		}
	}
	if ch, ok := req.(*api.ChangeQueueRequest); ok && (ch.Op == api.ChangeQueueRequest_RELEASE || ch.Op == api.ChangeQueueRequest_REQUEUE) {
		if err := c.prepare(ctx); err != nil {
			return err
		}
	}
	mapUIDs(req, swap(caller.UID, who.UID))
	body, err := proto.Marshal(req)
	if err != nil {
		return err
	}
	return c.exchange(ctx, caller, m.Name, body, func(b []byte) error {
		resp := m.Response.New().Interface()
		if err := proto.Unmarshal(b, resp); err != nil {
			return errs.E(errs.Corrupt, "decode the response", "", "%w", err)
		}
		nameUsers(resp, who)
		mapUIDs(resp, swap(caller.UID, who.UID))
		return send(resp)
	})
}

// absolute replaces the names for "this node", which the home would take for itself.
func (c *Client) absolute(nodes ...string) []string {
	nodes = slices.Clone(nodes)
	for i, n := range nodes {
		if n == "." || n == "local" {
			nodes[i] = c.cfg.Self.String()
		}
	}
	return nodes
}

// check refuses what the home would refuse or ignore, before any changes are sent.
func (c *Client) check(a *jobapi.Ask, caller socket.Cred) error {
	if _, _, err := c.cfg.Login(caller); err != nil {
		return err
	}
	return home.CheckFromClient(a)
}

// run implements home.RunFunc.
func (c *Client) run(ctx context.Context, caller socket.Cred, a *jobapi.Ask, set *ringbuf.Set, tells <-chan jobapi.Tell, tell func(jobapi.Event)) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	a.On, a.NotOn, a.Like = c.absolute(a.On)[0], c.absolute(a.NotOn...), nil
	var ev jobapi.Event
	var err error
	if a.Detach {
		ev, err = c.detach(ctx, caller, a)
	} else {
		job := &attached{c: c, caller: caller, ask: a, set: set, tells: tells, tell: tell, launcher: home.NewLauncher(a, caller)}
		if ev, err = job.run(ctx); err != nil && c.leavesCommand(ctx) {
			return
		}
	}
	if err != nil {
		ev.Ended, ev.Code, ev.Text = true, jobapi.CodeFailed, err.Error()
	}
	home.EndStreams(set)
	tell(ev)
}

// detach starts a detached job.
func (c *Client) detach(ctx context.Context, caller socket.Cred, a *jobapi.Ask) (jobapi.Event, error) {
	if err := c.prepare(ctx); err != nil {
		return jobapi.Event{}, err
	}
	r, err := c.open(ctx, caller, jobapi.Verb, wire.MustMarshal(a))
	if err != nil {
		return jobapi.Event{}, err
	}
	m, err := r.next()
	if err != nil {
		return jobapi.Event{}, errs.E(errs.Unavailable, "", "", "%w: it is unknown whether the command was started; see unum ps", err)
	} else if m.typ != frameEvent {
		return jobapi.Event{}, m.refusal()
	}
	return m.Event, nil
}

// refusal returns the error for a frame that arrives in place of an event.
func (m message) refusal() error {
	if m.Failure == nil {
		return unexpected(m)
	}
	return m.Failure.err()
}
