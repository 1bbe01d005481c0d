package relay

import (
	"bytes"
	"context"
	"encoding/binary"
	"io"
	"net"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	protobuf "google.golang.org/protobuf/proto"

	"github.com/unum-os/unum/internal/auth/idmap"
	"github.com/unum-os/unum/internal/auth/principal"
	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/cluster/stateclient"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/control/socket"
	"github.com/unum-os/unum/internal/job/home"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/proto"
	"github.com/unum-os/unum/internal/job/ringbuf"
)

const (
	// MaxRequests bounds the requests of one client node at one storage node. Each attached job is one.
	MaxRequests = 256
	// MaxBytes bounds the size of those requests, together with their unread responses.
	MaxBytes = 64 << 20
	// wordBytes is what a decoded argument or variable takes beside its text.
	wordBytes = 32
	// maxAudited bounds the name of a refused method in the audit log, in bytes.
	maxAudited = 64
	// requestLimit bounds the arrival of a request: the largest takes half of it at 1 Mbit/s.
	requestLimit = time.Minute
	// syncLimit bounds the read barrier before a user is looked up. It covers an election.
	syncLimit = 4 * time.Second
	// recheckEvery is how soon a request in progress ends after its user is disabled.
	recheckEvery = time.Second
	// maxTells bounds the signals that wait for a job's node. Beyond it, those that will be repeated are dropped.
	maxTells = 64
)

// ServerConfig holds the dependencies of a Server.
type ServerConfig struct {
	State   *stateclient.Client
	People  proto.People
	Home    *home.Home
	Control *socket.Server
	// Verify checks a credential that a node presents.
	Verify func(from ids.Node, p principal.Proof) (*principal.Credential, error)
	// Revoked refuses a verified credential after a replacement of the keys.
	Revoked func(*principal.Credential) error
	// Refuse audits a refusal and returns it.
	Refuse func(ctx context.Context, who principal.Principal, what string, from ids.Node, why error) error
}

// Server handles the requests of client nodes on a storage node.
type Server struct {
	cfg     ServerConfig
	stopped context.Context
	stop    context.CancelFunc

	mu    sync.Mutex
	open  map[ids.Node]int
	bytes map[ids.Node]int
}

// NewServer returns a Server. The caller registers Serve for Service.
func NewServer(cfg ServerConfig) *Server {
	s := &Server{cfg: cfg, open: map[ids.Node]int{}, bytes: map[ids.Node]int{}}
	s.stopped, s.stop = context.WithCancel(context.Background())
	return s
}

// Run cancels all requests when ctx ends, which must be before the control socket stops. It does not wait for
// them, because a client that does not read could delay that.
func (s *Server) Run(ctx context.Context) error {
	<-ctx.Done()
	s.stop()
	return nil
}

func (s *Server) enter(from ids.Node) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case s.stopped.Err() != nil:
		return errs.E(errs.Unavailable, "", "", "the server node is stopping")
	case s.open[from] >= MaxRequests:
		return errs.E(errs.Busy, "", "", "this client already has %d commands in progress on the server node", MaxRequests)
	}
	s.open[from]++
	return nil
}

// charge counts n more bytes for a request, until it ends or refunds them.
func (s *Server) charge(r *request, n int) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.bytes[r.from]+n > MaxBytes {
		return errs.E(errs.Busy, "", "", "this client's commands would take more than %d MiB on the server node", MaxBytes>>20)
	}
	s.bytes[r.from] += n
	r.charged += n
	return nil
}

func (s *Server) refund(r *request, n int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	r.charged -= n
	if s.bytes[r.from] -= n; s.bytes[r.from] == 0 {
		delete(s.bytes, r.from)
	}
}

func (s *Server) leave(from ids.Node) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.open[from]--; s.open[from] == 0 {
		delete(s.open, from)
	}
}

// request is a request that has been admitted.
type request struct {
	*conn
	from    ids.Node
	charged int // see MaxBytes
	method  string
	body    []byte
	login   *principal.Credential
	who     principal.Principal
	cred    socket.Cred // the user's IDs on this node
	people  idmap.Map
}

// Serve handles one request of a node.
func (s *Server) Serve(ctx context.Context, from ids.Node, nc net.Conn) {
	r := &request{conn: &conn{Conn: nc}, from: from, who: principal.Of(from)}
	var recheck sync.WaitGroup
	defer recheck.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	context.AfterFunc(ctx, func() { nc.Close() })
	err := s.enter(from)
	if err == nil {
		defer s.leave(from)
		defer func() { s.refund(r, r.charged) }()
		defer context.AfterFunc(s.stopped, cancel)()
		err = s.admit(ctx, r)
	}
	if err != nil {
		m := done(err)
		if errs.Has(err, errs.Unauthorized) || errs.Has(err, errs.Permission) {
			s.cfg.Refuse(ctx, r.who, "relay "+state.Cut(r.method, maxAudited), from, err)
		} else {
			m.Declined = true
		}
		r.send(m)
		return
	}
	recheck.Go(func() {
		defer cancel()
		for clock.Sleep(ctx, recheckEvery) {
			if _, err := s.cfg.State.View().Rights(r.who); err != nil || s.cfg.Revoked(r.login) != nil {
				return
			}
		}
	})
	r.send(done(s.handle(ctx, r)))
}

// admit reads a request and decides who makes it, and whether they may.
func (s *Server) admit(ctx context.Context, r *request) error {
	r.SetReadDeadline(time.Now().Add(requestLimit))
	defer r.SetReadDeadline(time.Time{})
	hello, err := expect(r, frameHello, maxSmallFrame)
	if err != nil {
		return err
	}
	r.method = hello.Method
	credential, err := s.cfg.Verify(r.who.Node, hello.Proof)
	if err != nil {
		return err
	}
	r.login, r.who = credential, credential.Principal()
	limit := api.MaxRequest + maxSmallFrame
	if r.method == jobapi.Verb {
		limit = wire.MaxFrame
	} else if _, ok := api.Relayed(r.method); !ok && r.method != jobapi.VerbImages {
		return errs.E(errs.Unauthorized, "", "", "a client node may not make this request")
	}
	var length [4]byte // begins a frame
	if _, err := io.ReadFull(r, length[:]); err != nil {
		return err
	}
	size := min(int(binary.BigEndian.Uint32(length[:])), limit)
	if err := s.charge(r, size); err != nil {
		io.CopyN(io.Discard, r, int64(size)) // the client reads the refusal only after it has sent everything
		return err
	}
	m, err := expect(io.MultiReader(bytes.NewReader(length[:]), r), frameRequest, limit)
	if err != nil {
		return err
	}
	r.body = m.body
	return s.identify(ctx, r) // last, so that a slow sender cannot use outdated rights
}

// identify looks the user up. The credential's groups may be an hour old, and are ignored.
func (s *Server) identify(ctx context.Context, r *request) error {
	ctx, cancel := context.WithTimeout(ctx, syncLimit)
	defer cancel()
	if err := s.cfg.State.Sync(ctx); err != nil {
		return err
	}
	if err := s.cfg.Revoked(r.login); err != nil {
		return err
	}
	var u state.User
	err := s.cfg.State.Snapshot(func(v state.View) (err error) {
		if _, err = v.Rights(r.who); err == nil {
			u, err = v.UserByUID(r.who.UID)
		}
		return err
	})
	if err != nil {
		return err
	}
	// A job has its user's rights on a storage node, which would give the client's root the whole cluster.
	if startsJob(r.method) && (u.Admin || u.GID == 0 || slices.Contains(u.Groups, 0)) {
		return errs.E(errs.Permission, "", "", "%s is an administrator or in group 0, and may not start jobs from a client node", u.Name).
			WithRemedy("log in as an ordinary user, or run the command on a server node")
	}
	local := func(m idmap.Map) idmap.IDs { return m.ToLocal.IDs(idmap.IDs{UID: u.UID, GID: u.GID, Groups: u.Groups}) }
	if r.people, err = s.cfg.People.Sure(ctx, local); err != nil {
		return err
	}
	here := local(r.people)
	if here.UID == 0 || int(here.UID) == os.Geteuid() {
		return errs.E(errs.Permission, "", "", "%s owns the server node's daemon, and may not use it from a client node", u.Name)
	}
	r.cred = socket.Cred{Client: r.who.Node, UID: here.UID, GID: here.GID, Groups: here.Groups}
	return nil
}

func startsJob(method string) bool {
	return method == jobapi.Verb || method == api.Queue_Submit_FullMethodName
}

func (s *Server) handle(ctx context.Context, r *request) error {
	if r.method == jobapi.Verb {
		return s.run(ctx, r)
	}
	ctx, stop := r.listen(ctx, func(_ context.Context, m message) error { return unexpected(m) })
	defer stop()
	if m, ok := api.Relayed(r.method); ok {
		return s.call(ctx, r, m)
	}
	dir, err := s.cfg.Home.ImagesDir(ctx, r.cred)
	if err != nil {
		return err
	}
	return r.send(message{typ: frameResponse, body: []byte(dir)})
}

// listen passes the client's further frames to take until stop is called. The context ends when the client goes
// away or take fails.
func (r *request) listen(ctx context.Context, take func(context.Context, message) error) (_ context.Context, stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	var wg sync.WaitGroup
	wg.Go(func() {
		defer cancel()
		for ctx.Err() == nil {
			if m, err := r.recv(maxSmallFrame); err != nil || take(ctx, m) != nil {
				return
			}
		}
	})
	return ctx, func() {
		cancel()
		r.SetReadDeadline(time.Unix(1, 0))
		wg.Wait()
	}
}

// call passes a request to this node's control API.
func (s *Server) call(ctx context.Context, r *request, m api.Method) error {
	req := m.Request.New().Interface()
	if err := protobuf.Unmarshal(r.body, req); err != nil {
		return errs.E(errs.Corrupt, "decode the request", "", "%w", err)
	}
	mapUIDs(req, func(uid uint32) uint32 { return r.people.ToLocal.Of(idmap.User, uid) })
	c, err := api.Over(func(ctx context.Context) (net.Conn, error) { return s.cfg.Control.Pipe(ctx, r.cred) })
	if err != nil {
		return err
	}
	defer c.Close()
	return c.Invoke(ctx, m, req, func(resp protobuf.Message) error {
		mapUIDs(resp, func(uid uint32) uint32 {
			if uid == r.cred.UID { // a user may have several cluster UIDs, and the client knows one
				return r.who.UID
			}
			return r.people.ToTree.Of(idmap.User, uid)
		})
		if size := protobuf.Size(resp); size > maxSmallFrame { // the result of a change is small, and must arrive
			if err := s.charge(r, size); err != nil {
				return err
			}
			defer s.refund(r, size)
		}
		b, err := protobuf.Marshal(resp)
		if err != nil {
			return err
		}
		return r.send(message{typ: frameResponse, body: b})
	})
}

// run makes this node the home of a job.
func (s *Server) run(ctx context.Context, r *request) error {
	var a jobapi.Ask
	if err := wire.Unmarshal(r.body, &a); err != nil {
		return err
	}
	if err := s.charge(r, wordBytes*(len(a.Program.Argv)+len(a.Program.Env))); err != nil {
		return err
	}
	if err := home.Confine(&a, r.cred); err != nil {
		return err
	}
	if a.Detach || a.Again != nil && a.Again.Abandon {
		s.cfg.Home.Run(ctx, r.cred, &a, nil, nil, func(ev jobapi.Event) { r.send(message{typ: frameEvent, Event: ev}) })
		return nil
	}
	set, files, err := ringbuf.New()
	if err != nil {
		return err
	}
	defer set.Close()
	keeper, err := ringbuf.Open(files)
	if err != nil {
		return err
	}
	defer keeper.Close()
	if a.Again != nil {
		for fd, at := range a.Again.Offsets {
			keeper.Rings[fd].Seed(at, nil) // cannot fail without bytes
		}
	}
	return s.attend(ctx, r, &a, set, keeper)
}

// attend serves an attached job until it ends or the client's connection does.
func (s *Server) attend(ctx context.Context, r *request, a *jobapi.Ask, set, keeper *ringbuf.Set) error {
	b := newBridge(ctx, r.conn, keeper, true)
	defer b.stop()
	var reported, finished atomic.Bool // the job's end was sent, and has arrived
	tells, acks, ended := make(chan jobapi.Tell, maxTells), make(chan struct{}, 1), make(chan struct{})
	ctx, stop := r.listen(ctx, func(ctx context.Context, m message) error {
		switch {
		case m.typ == frameAck && len(acks) == 0:
			finished.Store(reported.Load())
			acks <- struct{}{}
		case m.typ != frameTell:
			return b.handle(m)
		case m.Tell.Seq == 0 || len(tells) < cap(tells):
			select {
			case tells <- m.Tell:
			case <-ended:
			case <-ctx.Done():
			}
		}
		return nil
	})
	defer stop()
	job, leave := context.WithCancelCause(context.WithoutCancel(ctx))
	defer leave(nil)
	defer context.AfterFunc(ctx, func() {
		if _, err := s.cfg.State.View().Rights(r.who); err == nil && !finished.Load() {
			leave(home.ErrCallerAway)
		}
		leave(nil)
		b.cancel()
	})()
	s.cfg.Home.Run(job, r.cred, a, set, tells, func(ev jobapi.Event) {
		if ev.Ended {
			close(ended)
			if b.outputs.Wait(); ctx.Err() != nil {
				<-job.Done()
				return
			}
			reported.Store(true)
		}
		b.send(message{typ: frameEvent, Event: ev}) // a client that went away ends ctx
		if a.Patient && (ev.Ended || locates(ev)) {
			select {
			case <-acks:
			case <-job.Done():
			}
		}
	})
	if !reported.Load() {
		return errs.E(errs.Unavailable, "", "", "the command's streams were interrupted")
	}
	return nil
}
