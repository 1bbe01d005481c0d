package server

import (
	"context"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/clusterversion"
	"github.com/unum-os/unum/internal/fs/journal"
	"github.com/unum-os/unum/internal/fs/meta"
)

const (
	// recallPatience is how long a recall may go unanswered before its session is
	// no longer renewed; with Term and expireTick it stays below maxWait. A healthy
	// client answers in milliseconds; one that has to ship 64 MiB first to disks that
	// others keep busy needs seconds, and must not lose what it ships.
	recallPatience = 5 * time.Second
	// recallLimit is the same for a client that goes on shipping meanwhile.
	recallLimit = time.Minute
	// expireTick is how often there is looked for clients that have not renewed: a
	// small part of what was waited for them already.
	expireTick = 500 * time.Millisecond
	// maxWait bounds how long a request may wait for leases: longer than it takes
	// to end a silent session, which is recallPatience, Term and expireTick.
	maxWait = 12 * time.Second
	// sharedFor is how long after the last change by another node a directory is not
	// leased: nodes that change one together recall it from each other once in that
	// time at most.
	sharedFor = time.Second
	// listingPage is the most entries in one answer.
	listingPage = meta.MaxListing - 1
	// extentPage is from how many bytes of inline data on an answer is full.
	extentPage = 1 << 20
	// maxExtents is the most extents in one answer.
	maxExtents = 2048
	// contentWith is up to how many bytes a file's content comes with the lease on
	// it: much of what is opened is smaller, and who only wants its attributes gets
	// few for nothing.
	contentWith = 8 << 10
	// maxContent is in how many extents at most: each is an entry to be read.
	maxContent = 8
	// greetFor is how long a new leader has every client answer it at least: they may all
	// have stood still until just now.
	greetFor = 2 * time.Second
	// takeoverLimit bounds one question of a new leader to a session what it holds;
	// it is asked again until its Term is over.
	takeoverLimit = 2 * time.Second
	// takeoverPage is how many inodes a session names in one answer: 22 bytes each at
	// most, of the 4 MiB that a message may have.
	takeoverPage = 1 << 17
)

// Replica is the group's replica on this node.
type Replica interface {
	Propose(ctx context.Context, cmd []byte) (result any, index uint64, err error)
	ReadIndex(ctx context.Context) (uint64, error)
	Confirm(ctx context.Context) error // that its leader leads: waits for no disk
	Leader() (leader ids.Node, term uint64)
	Use()                // somebody waits for the group: if it has lost its leader, it elects before the unused ones
	Sole() clock.Instant // a leader's: no earlier one has confirmed what was asked for later
}

// Peers makes calls to clients, and takes theirs.
type Peers interface {
	Call(ctx context.Context, to ids.Node, method string, req any, data []byte, resp any) ([]byte, error)
	Handle(method string, h func(ctx context.Context, from ids.Node, req, data []byte) (any, []byte, error))
}

// Config is what a Server needs.
type Config struct {
	Self    ids.Node
	Group   ids.Group
	Replica Replica
	State   State // this node's applied state
	Peers   Peers
	Left    func(ids.Node) bool // whether a node has left the cluster for good; nil: none does
	Blocks  Blocks              // nil: content that is in the metadata stays there
	Clients *Clients            // nil: client nodes are not served
	Missed  MissedFences        // nil: the volume misses no fence
	// FoldAfter is how long content lies in the metadata, at least, before it is moved to blocks, and
	// FoldBlock from how many bytes on it is a block. Zero: a minute, and 128 KiB. See also inlineLimits.
	FoldAfter time.Duration
	FoldBlock int
	// DomainTerm and Reservation replace the constants of those names, unless they are zero.
	DomainTerm, Reservation time.Duration
	// Patience returns the cluster's setting. Nil means 0.
	Patience func() time.Duration
	// Version returns the cluster's version. Nil means the newest.
	Version func() clusterversion.Version
	Log     *slog.Logger
}

// Server serves the clients of one group whenever this node leads it.
type Server struct {
	cfg       Config
	runner    *runner
	count     *counts
	idleAfter time.Duration // tests lower it
	requests  atomic.Int32  // in progress
	abandoned atomic.Int64  // the time of day of the last Servers.Abandoned

	awaitsShortage atomic.Bool // compactWhenShort is running

	hints       hints
	clientNodes sync.Map // ids.Node to *clientNode

	mu        sync.Mutex
	lead      *leadership   // nil while another node leads, or the volume is idle
	term      uint64        // in which this node leads, as last seen; 0 if it does not
	checked   uint64        // the term in which follow has looked for work
	served    uint64        // the term of the last leadership
	used      clock.Instant // when a request last needed the leadership
	peeked    clock.Instant // when the last peek arrived that may have got a lease
	collected clock.Instant // for the next leadership of this term
	inline    *inlineQueue  // likewise; nil before the first
	dropped   bool
}

// New returns a server; it serves once Run runs and Serve has registered it.
func New(cfg Config) *Server { return newServer(cfg, &runner{}, newCounts()) }

func newServer(cfg Config, r *runner, count *counts) *Server {
	if cfg.FoldAfter == 0 {
		cfg.FoldAfter = foldAfter
	}
	if cfg.FoldBlock == 0 {
		cfg.FoldBlock = journal.SharedBlock
	}
	if cfg.DomainTerm == 0 {
		cfg.DomainTerm = DomainTerm
	}
	if cfg.Patience == nil {
		cfg.Patience = func() time.Duration { return 0 }
	}
	return &Server{cfg: cfg, runner: r, count: count, idleAfter: idleAfter}
}

// Serve registers the methods of the leaders of all groups; of returns the server of
// one, nil if this node has none.
func Serve(p Peers, of func(ids.Group) *Server) { serve(p, of, newRenewals(of)) }

func serve(p Peers, of func(ids.Group) *Server, rn *renewals) {
	p.Handle(MethodRenewSet, rn.serve)
	handle(p, of, MethodOpen, (*Server).open)
	handle(p, of, MethodRenew, (*Server).renew)
	handle(p, of, MethodEnd, (*Server).end)
	handle(p, of, MethodAcquire, (*Server).acquire)
	handle(p, of, MethodLookup, (*Server).lookup)
	handle(p, of, MethodReadDir, (*Server).readdir)
	handle(p, of, MethodSince, (*Server).since)
	handle(p, of, MethodAttrs, (*Server).attrs)
	handle(p, of, MethodExtents, (*Server).extents)
	handle(p, of, MethodXattrs, (*Server).xattrs)
	handle(p, of, MethodRunning, (*Server).running)
	handle(p, of, MethodApply, (*Server).apply)
	handle(p, of, MethodRelease, (*Server).release)
	handle(p, of, MethodClosed, (*Server).closed)
	handle(p, of, MethodLock, (*Server).lock)
	handle(p, of, MethodAwait, (*Server).lock)
	handle(p, of, MethodLocks, (*Server).ownLocks)
	handle(p, of, MethodDomain, (*Server).domain)
	handle(p, of, MethodKeep, (*Server).keepOpen)
	handle(p, of, MethodReport, (*Server).report)
	handle(p, of, MethodWatch, (*Server).watch)
	handle(p, of, MethodSurvey, (*Server).survey)
	handle(p, of, MethodStat, (*Server).stat)
	handle(p, of, MethodWhere, (*Server).where)
	handle(p, of, MethodPeek, (*Server).peek)
	handle(p, of, MethodFence, (*Server).fence)
	handle(p, of, MethodReindex, (*Server).reindex)
	handle(p, of, MethodCollect, (*Server).collect)
	handle(p, of, MethodSnapshot, (*Server).snapshot)
	handle(p, of, MethodDropSnapshot, (*Server).dropSnapshot)
	handle(p, of, MethodMirror, (*Server).mirror)
	handle(p, of, MethodTxFlush, (*Server).txFlush)
	handle(p, of, MethodTxRecall, (*Server).txRecall)
	handle(p, of, MethodTxPrepare, (*Server).txPrepare)
	handle(p, of, MethodTxProgress, (*Server).txProgress)
	handle(p, of, MethodTxStep, (*Server).txStep)
}

// handle binds a typed method: the server is that of the group in the request.
func handle[Q any, R any](p Peers, of func(ids.Group) *Server, method string, f func(s *Server, ctx context.Context, from ids.Node, q *Q) (R, error)) {
	p.Handle(method, func(ctx context.Context, from ids.Node, req, _ []byte) (any, []byte, error) {
		var q Q
		if err := wire.Unmarshal(req, &q); err != nil {
			return nil, nil, err
		}
		g := callerOf(&q).Group
		s := of(g)
		if s == nil {
			return nil, nil, notServed(method, g)
		}
		s.requests.Add(1)
		defer s.requests.Add(-1)
		r, err := isolated(ctx, s, &q, func() (R, error) { return f(s, withCaller(ctx, callerOf(&q)), from, &q) })
		if err != nil {
			return nil, nil, forClient(method, err)
		}
		return r, nil, nil
	})
}

// forClient is what a client hears of an error: a host whose disk fails ends, and
// another node leads, so it asks there.
func forClient(method string, err error) error {
	if errs.Has(err, errs.IO) {
		return errs.E(errs.Unavailable, method, "", "the leader's disk is failing: %w", err)
	}
	return err
}

// Header returns the Caller of a request that embeds one.
func (c Caller) Header() Caller { return c }

func callerOf(q any) Caller { return q.(interface{ Header() Caller }).Header() }

// enter returns the leadership once it is ready, provided that the caller's session is live.
func (s *Server) enter(ctx context.Context, from ids.Node, c *Caller) (*leadership, error) {
	l, err := s.leading()
	if err != nil {
		return nil, err
	}
	if c.Term != l.term {
		return nil, errs.E(errs.NotLeader, "serve", "", "the client has seen term %d, but this leader's term is %d", c.Term, l.term)
	}
	select {
	case <-l.ready:
	case <-l.ctx.Done():
		return nil, context.Cause(l.ctx)
	case <-ctx.Done():
		return nil, errs.E(errs.Timeout, "serve", "", "the new leader is still waiting for old sessions to end")
	}
	if err := l.sessions.admit(ctx, from, c.Session); err != nil {
		return nil, err
	}
	return l, nil
}

// serving returns the leadership once it is ready, for requests that need no session.
func (s *Server) serving(ctx context.Context) (*leadership, error) {
	l, err := s.leading()
	if err != nil {
		return nil, err
	}
	select {
	case <-l.ready:
		return l, nil
	case <-l.ctx.Done():
		return nil, context.Cause(l.ctx)
	case <-ctx.Done():
		return nil, errs.E(errs.Timeout, "serve", "", "the new leader is still waiting for old sessions to end")
	}
}
