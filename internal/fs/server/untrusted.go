package server

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/auth/pki"
	"github.com/unum-os/unum/internal/auth/principal"
	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/quota"
)

// Client nodes are not trusted. They can call only the methods that ServeClients registers, each of which checks
// a request, passes it to the ordinary method, and removes from the reply what the user may not see.

// Gate identifies the users of client nodes, limits their requests and audits refusals.
type Gate interface {
	// IdentifyUser verifies a proof, and audits a failure.
	IdentifyUser(ctx context.Context, from ids.Node, p principal.Proof) (principal.Principal, error)
	// User returns the current groups of a user, or fails if the user or the node has lost all access.
	User(node ids.Node, uid uint32) (meta.User, error)
	// Access says how far a node may use a volume. It fails if the node must not even open a session.
	Access(node ids.Node, v ids.Volume) (Access, error)
	// AdmitWork fails with class Busy if a node has used up its share of this node's time. Otherwise it calls
	// ChargeWork. Renewals have a share of their own, so that a busy client keeps its session.
	AdmitWork(from ids.Node, cost time.Duration, renewal bool) error
	ChargeWork(from ids.Node, cost time.Duration)
	Refuse(ctx context.Context, about principal.Principal, what string, from ids.Node, why error) error
}

// Access limits a user's permissions in one volume.
type Access uint8

// The limits.
const (
	RootOnly Access = iota // the attributes of its root, so that the directory above can be listed
	ReadOnly
	ReadWrite
)

// Storage is the part of a storage node that client nodes use through a leader.
type Storage interface {
	Get(ctx context.Context, name ids.BlockName) ([]byte, error)
	Put(ctx context.Context, v ids.Volume, data []byte) (ids.BlockName, error)
	PutAgain(ctx context.Context, v ids.Volume, data []byte) (ids.BlockName, error)
	Room(v ids.Volume) (free uint64, limits quota.Limits)
	Reclaim(ctx context.Context, v ids.Volume, need uint64) (free uint64)
	// Above calls f with a volume's mount entry and the volume that has it. With fresh, the view has everything
	// that was committed before the call.
	Above(ctx context.Context, v ids.Volume, fresh bool, f func(meta.View, ids.Inode) error) error
}

// Clients is what leaders need to serve client nodes.
type Clients struct {
	Gate    Gate
	Storage Storage
	Secret  pki.Secret
	Offline func(ids.Volume) bool // whether a volume allows offline work; it must not block, and may be nil

	keys blockKeys
}

func (c *Clients) allowsOffline(g ids.Group) bool {
	v, _ := g.Volume()
	return c != nil && c.Offline != nil && c.Offline(v)
}

// Estimates of the leader's work, which Gate.AdmitWork limits.
const (
	costRead    = 50 * time.Microsecond  // a request that only reads
	costPropose = 300 * time.Microsecond // a request that needs the other replicas
	costItem    = 10 * time.Microsecond  // each operation, guard or inode of a request
	costKiB     = 2 * time.Microsecond   // each KiB of a request or a block
	costSession = 20 * time.Millisecond  // a new session, or a request for a collection
	costRefusal = 20 * time.Millisecond  // a refusal
)

const (
	// maxClientCall bounds the time for which a client node's request can hold anything.
	maxClientCall = time.Minute
	// maxClientLeases bounds the leases and open files of a client node's session.
	maxClientLeases = 1 << 20
)

// clientSession is what the leader knows only of a client node's session. tenure.mu guards it.
type clientSession struct {
	uid  uint32
	user *meta.User // as of the last request; nil if there was none in this term
	seen inodeSet   // inodes to which the user had a path at some time in this term

	allowed Access // the most that it has had in this term

	pages     int  // of the current report of its leases
	reporting bool // it is being asked for them
	overruled bool // one of them was false
}

// newClientSession returns nil for a trusted node, whose uid is 0.
func newClientSession(uid uint32) *clientSession {
	if uid == 0 {
		return nil
	}
	return &clientSession{uid: uid, seen: inodeSet{}}
}

// clientNode is the state of a client node in one volume that outlives its sessions.
type clientNode struct {
	searching sync.Mutex    // held while the volume is searched for a name
	proposing chan struct{} // a semaphore of maxClientProposals
	reading   chan struct{} // a semaphore of maxReads

	mu         sync.Mutex // a leaf
	stalls     stallBudget
	heldUp     stallBudget        // by its reservations
	rested     clock.Instant      // when the pause for its expensive changes ends
	applying   map[[2]uint64]bool // session and sequence number of the requests in progress
	uploads    []*upload
	overdrafts map[quota.Account]*overdraft
	overDisk   uint64 // bytes accepted although the disks are full
}

func (s *Server) clientNode(n ids.Node) *clientNode {
	c, ok := s.clientNodes.Load(n)
	if !ok {
		c, _ = s.clientNodes.LoadOrStore(n, &clientNode{applying: map[[2]uint64]bool{}, proposing: make(chan struct{}, maxClientProposals),
			reading: make(chan struct{}, maxReads)})
	}
	return c.(*clientNode)
}

// request is one call of a client node.
type request struct {
	*Clients
	s       *Server
	l       *leadership
	ss      *session // nil until bind
	node    *clientNode
	who     principal.Principal
	user    *meta.User
	allowed Access
	tickets []Ticket
	denial  error // to be audited, if the call does not return it
	unasked bool  // other nodes cause the work, so it is not charged to this one
}

// ServeClients registers the methods for client nodes. It must be called before the first Add.
func (s *Servers) ServeClients(c Clients) {
	c.keys = newBlockKeys(c.Secret)
	s.clients = &c
	serveClients(s, MethodOpen, costSession, (*request).open)
	serveClients(s, MethodRenew, costPropose, (*request).renew)
	serveClients(s, MethodRenewSet, costPropose, func(r *request, ctx context.Context, q *RenewSetRequest) (RenewSetReply, error) {
		return s.renewals.renew(ctx, r.who.Node, q, r), nil
	})
	serveClients(s, MethodEnd, costPropose, harmless((*Server).end))
	serveClients(s, MethodAcquire, costRead, inSession((*request).acquire))
	serveClients(s, MethodLookup, costRead, inSession((*request).lookup))
	serveClients(s, MethodReadDir, costPropose, inSession((*request).readdir))
	serveClients(s, MethodSince, costPropose, inSession((*request).since))
	serveClients(s, MethodAttrs, costRead, inSession((*request).attrs))
	serveClients(s, MethodExtents, costRead, inSession((*request).extents))
	serveClients(s, MethodXattrs, costRead, inSession((*request).xattrs))
	serveClients(s, MethodRunning, costPropose, inSession((*request).running))
	serveClients(s, MethodApply, costPropose, inSession((*request).apply))
	serveClients(s, MethodLock, costPropose, inSession((*request).lock))
	serveClients(s, MethodAwait, costPropose, inSession((*request).lock))
	serveClients(s, MethodRelease, costRead, harmless((*Server).release))
	serveClients(s, MethodKeep, costRead, inSession((*request).keepOpen))
	serveClients(s, MethodClosed, costPropose, inSession((*request).closed))
	serveClients(s, MethodStat, costRead, inSession((*request).stat))
	serveClients(s, MethodReport, costRead, inSession((*request).report))
	serveClients(s, MethodWatch, costRead, inSession((*request).watch))
	serveClients(s, MethodSurvey, costPropose, inSession((*request).survey))
	serveClients(s, MethodGet, costRead, (*request).get)
	serveClients(s, MethodPut, costPropose, (*request).put)
	serveClients(s, MethodReclaim, costSession, (*request).reclaim)
}

func isRenewal(method string) bool { return method == MethodRenew || method == MethodRenewSet }

type clientMethod[Q, R any] func(*request, context.Context, *Q) (R, error)

func serveClients[Q, R any](s *Servers, method string, cost time.Duration, f clientMethod[Q, R]) {
	s.peers.Handle(UntrustedPrefix+method, func(ctx context.Context, from ids.Node, req, data []byte) (any, []byte, error) {
		ctx, cancel := context.WithTimeout(ctx, maxClientCall)
		defer cancel()
		if err := s.clients.Gate.AdmitWork(from, cost+time.Duration((len(req)+len(data))>>10)*costKiB, isRenewal(method)); err != nil {
			return nil, nil, err
		}
		var q Q
		r, err := s.admit(ctx, from, method, req, data, &q)
		if err != nil {
			return nil, nil, err
		}
		reply, err := f(r, ctx, &q)
		if why := cmp.Or(r.denial, err); denied(why) {
			r.audit(ctx, strings.TrimPrefix(method, "vice."), why)
		}
		if err != nil {
			return nil, nil, forClient(method, err)
		}
		if method == MethodOpen || method == MethodRenew || method == MethodApply {
			return reply, r.status(), nil
		}
		return reply, nil, nil
	})
}

// identify authenticates a call and decodes its request into q.
func (s *Servers) identify(ctx context.Context, from ids.Node, method string, req, data []byte, q any) (*request, error) {
	var e Envelope
	if wire.Unmarshal(data, &e) != nil {
		e = Envelope{} // refused and audited as a missing proof
	}
	who, err := s.clients.Gate.IdentifyUser(ctx, from, e.Proof)
	if err != nil {
		return nil, err
	}
	user, err := s.clients.Gate.User(from, who.UID)
	if err == nil {
		err = wire.Unmarshal(req, q)
	}
	if err != nil {
		return nil, err
	}
	r := &request{Clients: s.clients, who: who, user: &user, tickets: e.Tickets}
	if method == MethodRenewSet { // it has no single volume; see in
		return r, nil
	}
	if r.s = s.of(callerOf(q).Group); r.s == nil {
		return nil, notServed(method, callerOf(q).Group)
	}
	if r.allowed, err = r.Gate.Access(from, r.volume()); err != nil {
		return nil, err
	}
	r.node = r.s.clientNode(from)
	r.l, err = r.s.leading()
	return r, err
}

// in returns the same caller's request to one volume.
func (r *request) in(l *leadership) *request {
	return &request{Clients: r.Clients, s: l.s, l: l, node: l.s.clientNode(r.who.Node), who: r.who, user: r.user}
}

// inSession makes a method require the caller's own live session.
func inSession[Q, R any](f clientMethod[Q, R]) clientMethod[Q, R] {
	return func(r *request, ctx context.Context, q *Q) (reply R, err error) {
		c := callerOf(q)
		l, err := r.s.enter(ctx, r.who.Node, &c)
		if err == nil {
			r.l = l
		}
		if err = cmp.Or(err, r.bind(c.Session)); err != nil {
			return reply, err
		}
		return isolated(ctx, r.s, q, func() (R, error) { return f(r, withCaller(ctx, c), q) })
	}
}

// harmless passes on a method that affects only the caller's session, and reveals no file.
func harmless[Q, R any](f func(*Server, context.Context, ids.Node, *Q) (R, error)) clientMethod[Q, R] {
	return inSession(func(r *request, ctx context.Context, q *Q) (R, error) { return f(r.s, ctx, r.who.Node, q) })
}

// bind sets the request's session, which must belong to its node and its user.
func (r *request) bind(id ids.Session) error {
	r.l.mu.Lock()
	defer r.l.mu.Unlock()
	switch ss := r.l.sessions.get(id); {
	case ss == nil:
	case ss.node != r.who.Node || ss.client == nil || ss.client.uid != r.who.UID:
		r.denial = meta.NotPermitted(fmt.Sprintf("session %d belongs to another node or user", id))
	case r.allowed < ss.client.allowed: // its leases must end, and it must save its pending changes
		r.denial = meta.NotPermitted("the node's access to the volume was reduced")
	default:
		r.ss, ss.client.user, ss.client.allowed = ss, r.user, r.allowed
		return nil
	}
	return errs.E(errs.Stale, "serve", "", "session %d of %v has ended", id, r.who)
}

// asClient returns a request on behalf of a client node's session, for checks that no call has caused.
func (l *leadership) asClient(ss *session) (*request, error) {
	r := &request{Clients: l.cfg.Clients, s: l.s, l: l, ss: ss, unasked: true, node: l.s.clientNode(ss.node),
		who: principal.Principal{Node: ss.node, UID: ss.client.uid}}
	user, err := r.Gate.User(ss.node, ss.client.uid)
	if r.user = &user; err == nil {
		r.allowed, err = r.Gate.Access(ss.node, r.volume())
	}
	return r, err
}

func (r *request) mayWrite() error {
	if r.allowed != ReadWrite {
		return errs.E(errs.Unauthorized, "", "", "the node may not change this volume")
	}
	return nil
}

func denied(err error) bool { return err != nil && meta.IsDenial(errs.ClassOf(err)) }

func (r *request) volume() ids.Volume { v, _ := r.s.cfg.Group.Volume(); return v }

func (r *request) audit(ctx context.Context, what string, why error) {
	r.Gate.ChargeWork(r.who.Node, costRefusal)
	_ = r.Gate.Refuse(ctx, r.who, fmt.Sprintf("files: %s in volume %d", what, r.volume()), r.who.Node, why) // returns why
}

func (r *request) chargeItems(n int) {
	if !r.unasked {
		r.Gate.ChargeWork(r.who.Node, time.Duration(n)*costItem)
	}
}

func (r *request) status() []byte {
	free, limits := r.Storage.Room(r.volume())
	allowed, _ := r.Gate.Access(r.who.Node, r.volume())
	return wire.MustMarshal(Status{User: *r.user, ReadOnly: allowed == ReadOnly, Free: free, Quota: limits.Volume, PerUser: limits.PerUser()})
}

func (r *request) open(ctx context.Context, q *OpenRequest) (OpenReply, error) {
	if err := r.node.checkEvicted(); err != nil {
		return OpenReply{}, err
	}
	return r.s.openAs(ctx, r.who.Node, r.who.UID, q)
}

func (r *request) renew(ctx context.Context, q *RenewRequest) (RenewReply, error) {
	if err := r.mayRenew(q.Session); err != nil {
		return RenewReply{}, err
	}
	return r.s.renew(ctx, r.who.Node, q)
}

func (r *request) mayRenew(id ids.Session) (err error) {
	if r.allowed, err = r.Gate.Access(r.who.Node, r.volume()); err != nil {
		return err
	}
	if err := r.node.checkEvicted(); err != nil {
		return err
	}
	if err := r.bind(id); r.denial != nil { // an unknown session may be one that the takeover has not loaded
		return err
	}
	return nil
}

func (r *request) closed(ctx context.Context, q *ClosedRequest) (Empty, error) {
	q.Inos = distinct(q.Inos)
	return r.s.closed(ctx, r.who.Node, q)
}
