package venus

import (
	"context"
	"log/slog"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"github.com/unum-os/unum/internal/clock"
	"github.com/unum-os/unum/internal/errs"
	"github.com/unum-os/unum/internal/fusefs"
	"github.com/unum-os/unum/internal/ids"
	"github.com/unum-os/unum/internal/lost"
	"github.com/unum-os/unum/internal/vice"
	"github.com/unum-os/unum/internal/volume"
	"github.com/unum-os/unum/internal/wire"
)

const (
	// opLimit bounds every operation of a program on the tree (P7): a leader's
	// death costs an election and up to one session term, with room.
	opLimit = 20 * time.Second
	// How much may be pending before writers ship themselves is what was last stored
	// in shipWithin, at least minDirty and at most maxDirty: who recalls a lease waits
	// for it, and for a ship under way, within the leader's patience.
	shipWithin = 1500 * time.Millisecond
	minDirty   = 1 << 20
	maxDirty   = 64 << 20
	// maxRecord is how large the record of what is pending may become before
	// writers ship, a thousand small files: the content that travels inside, a fold,
	// and what all requests under way may add still fit beside it (volume.MaxBatch).
	maxRecord = 448 << 10
	// heldBack is how long a held reply waits until it looks again whether it may go.
	heldBack = 10 * time.Millisecond
	// shipEvery bounds the age of pending changes (P3 allows 5 s).
	shipEvery = 2 * time.Second
	// shipNames bounds the age of names that were changed here: who looks from another node
	// waits for less then, and a crash of this one takes less with it.
	shipNames = 200 * time.Millisecond
	// Reserve is left free on every storing node, for logs and repair.
	Reserve = 96 << 20
	// keepInodes is how many inodes the cache keeps when idle.
	keepInodes = 100_000
	// maxMissing is how many names a directory's cache knows to be missing, unless it
	// has the whole listing: compilers look for as many headers, and programs for any
	// number of names.
	maxMissing = 4096
	// idleFor is how long an inode stays unused before its lease is given back,
	// idleForFull when there are more than keepInodes; it is looked every sweepEvery. No answer
	// that brings a lease is as late (opLimit): it would be believed, though it was given back.
	idleFor     = 5 * time.Minute
	idleForFull = 25 * time.Second
	sweepEvery  = 10 * time.Second
	// lastShip bounds the shipping of what is pending when the daemon stops.
	lastShip = 3 * time.Second
	// shipsAtOnce is how many blocks a ship writes at a time: they keep the disks
	// busy without holding every copy in memory.
	shipsAtOnce = 4
	// purgesAtOnce is how many inodes are emptied at a time when a session is lost.
	purgesAtOnce = 8
	// openLimit bounds one attempt to open a session, openAgain is the pause within
	// it while there is no leader.
	openLimit = 10 * time.Second
	openAgain = 50 * time.Millisecond
	// renewLimit bounds one renewal of the session, renewAgain is the pause after
	// one that failed.
	renewLimit = time.Second
	renewAgain = 100 * time.Millisecond
	// whereLimit bounds the question to one member who leads.
	whereLimit = 500 * time.Millisecond
	// askFirst is the pause before a request is sent again that found no leader; it
	// doubles up to askMost.
	askFirst = 5 * time.Millisecond
	askMost  = 200 * time.Millisecond
	// foundFor is how long a file that a program has found by name is kept for it, if
	// another takes its place: it may be opening it.
	foundFor = time.Second
	// grantWait is how long a recall waits for its grant that is still on the way.
	grantWait = 300 * time.Millisecond
)

// Peers calls other nodes.
type Peers interface {
	Call(ctx context.Context, to ids.Node, method string, req any, data []byte, resp any) ([]byte, error)
	Handle(method string, h func(ctx context.Context, from ids.Node, req, data []byte) (any, []byte, error))
}

// Blocks stores and fetches content.
type Blocks interface {
	Put(ctx context.Context, data []byte) (volume.BlockName, error)
	// PutAgain is Put for what was put before: who still has it is not sent it once more.
	PutAgain(ctx context.Context, data []byte) (volume.BlockName, error)
	Get(ctx context.Context, name volume.BlockName) ([]byte, error)
}

// Kernel empties the kernel's caches of an inode: off -1 its attributes only,
// else its pages from off on for length bytes (0: all) too.
type Kernel interface {
	// It reports whether the kernel knew the inode.
	InvalidateInode(ino ids.Inode, off, length int64) (known bool, err error)
	// Visit has the kernel look a name up.
	Visit(dir ids.Inode, name string) error
	// Warm has the kernel list a directory, with attributes.
	Warm(dir ids.Inode) error
	// ExpireName has the kernel ask before it uses a name again. It waits for whoever has the
	// directory locked. ExpiresNames reports whether the kernel can (since Linux 6.6).
	ExpireName(dir ids.Inode, name string) error
	ExpiresNames() bool
	// ExpiresAbsences reports whether it also has the kernel ask for a name that did not exist.
	ExpiresAbsences() bool
	// Refresh has the kernel ask for a regular file's attributes and take the answer,
	// and returns the size, the mode and the owners that it goes by since.
	Refresh(ctx context.Context, ino ids.Inode) (volume.Attr, error)
	// StalePages reports whether the kernel may leave pages as they were when a
	// handle that bypasses them writes (before Linux 6.18).
	StalePages() bool
	// MapsDirect reports whether programs can map a file whose handle bypasses the pages
	// (since Linux 6.6).
	MapsDirect() bool
	// CopiesPages reports whether the kernel writes back copies of mapped pages, for
	// which InvalidateInode does not wait (before Linux 6.16).
	CopiesPages() bool
	// Ending reports whether the mount ends: pages that have not come by then are lost.
	Ending() bool
}

// Config is what a Client needs.
type Config struct {
	Self    ids.Node
	Group   ids.Group
	Peers   Peers
	Blocks  Blocks
	Members func() []ids.Node // nodes that may know the group's leader, nearest first
	Space   func() uint64     // least free bytes among the storing nodes
	Used    func() uint64     // bytes of content on the node that has it; nil: what the volume has
	// Quota returns how many bytes the volume's files may take and do take, as this node knows
	// it; 0: as many as there is space for. Nil: there is none.
	Quota func() (quota, used uint64)
	// Own changes what a volume has of its own in this, before its client is made. Nil: nothing.
	Own func(ids.Volume, *Config)
	// Storing reports whether enough storing nodes are heard of to take content. It is
	// asked before programs go on that were there before this process. Nil: they are.
	Storing func() bool
	Log     *slog.Logger
	// SetAside keeps what was not shipped when a session was lost; the files are its
	// own from then on. Nil: it is gone.
	SetAside func(lost.Rest, []lost.File)
	// Evict ends what runs here for other nodes, and returns when it has. It is told
	// why. Nil: nothing does.
	Evict func(why string)

	// Memory is where the client leaves what the next process must know, should this
	// one be killed. Nil: there is no next one.
	Memory *fusefs.Memory
	slot   *fusefs.Slot // what an earlier process has left there of the session; nil: nothing
	// Lost is when changes of an earlier process were lost, if they were; see Secure.
	Lost clock.Instant

	// Rests says that the client gives its session up when nothing of the volume is
	// in use here, until something is (rest.go).
	Rests bool
}

// Client is the cache of one volume on this node.
type Client struct {
	cfg       Config
	count     *counts
	leader    atomic.Uint64 // last known, a hint
	dirty     atomic.Int64  // bytes pending
	most      atomic.Int64  // of dirty, before writers ship
	record    atomic.Int64  // what is pending would take in a log record, without content
	ships     chan struct{} // semaphore of one
	crowded   chan struct{} // holdBack wants a ship
	cut       sync.RWMutex  // shared by each change of pending state, exclusive to take a cut
	kernel    atomic.Pointer[Kernel]
	expires   atomic.Int64  // clock.Instant at which the session ends here
	lapsed    atomic.Int64  // clock.Instant at which names were given up that could not be expired
	inherited clock.Instant // when what an earlier process had was taken up, if it was
	overdue   atomic.Int64  // bytes in inode.late, of all
	parted    atomic.Int64  // clock.Instant since when a session has been wanted in vain; 0: it is not
	missed    atomic.Int64  // for how long of that this process ran, in ns; see patience.go
	resting   atomic.Bool   // there is no session, and none is wanted
	gone      atomic.Bool   // the volume is
	resuming  atomic.Bool   // the session is an earlier process's, and may be over
	users     atomic.Int64  // operations under way, if it rests at times
	steps     atomic.Uint64 // blocks stored and commands answered: see vice.RenewRequest
	collected atomic.Uint64 // number of the volume's last collection, as the leader said last
	stored    atomic.Uint64 // and as it was when the ship under way began to store blocks: see volume.Command.Stored
	holes     atomic.Int64  // being made, perhaps since an earlier process: see fold
	foldAt    int           // foldAt, but in tests

	reserving atomic.Bool                 // more numbers for new inodes are asked for
	numbering sync.Mutex                  // they come one after the other
	unsent    *shipment                   // of ships: what was sent and not answered
	packed    map[volume.BlockName][]byte // of ships: the blocks that this one names, should they have to be stored again
	replaying atomic.Bool                 // what an earlier process has done is shipped before anything is asked for

	slot    *fusefs.Slot          // of the session
	changes *fusefs.Log           // what is pending, and has outlived earlier processes
	begin   func(context.Context) // of Run, after restore

	mu       sync.Mutex
	sess     session
	losing   bool          // the session was lost; what was cached under it is being dropped
	doubted  chan struct{} // not nil: the session is in doubt; closed when the kernel's pages are emptied
	changed  chan struct{} // closed when sess changes
	inodes   map[ids.Inode]*inode
	sweeps   int                        // that have begun
	asleep   map[ids.Inode]*fusefs.Slot // of which only the kernel knows: see sweep.go
	dirtySet map[*inode]struct{}
	atimes   atimes
	names    []ownOp     // done here, in order, and not shipped
	sending  []ownOp     // and being shipped
	numbers  []numberRun // for new inodes
	handles  map[uint64]*handle
	nextFh   uint64
	seq      uint64
	flying   map[uint64]struct{} // sequence numbers without an answer
	spoilt   clock.Instant       // when changes were lost with a session last
}

// session is what the client knows of its session. Epoch counts sessions lost:
// leases of an earlier one are void. Back counts how often it went on after others had been
// served: grants that were on their way are void then, also those of the same term.
type session struct {
	id    ids.Session // 0: none
	term  uint64
	epoch uint64
	back  uint64
}

var _ fusefs.Tree = (*Client)(nil)

// New returns a client. Run makes it work, when Serve has registered it.
func New(cfg Config) *Client {
	c := &Client{
		cfg: cfg, ships: make(chan struct{}, 1), crowded: make(chan struct{}, 1), changed: make(chan struct{}),
		inodes: map[ids.Inode]*inode{}, asleep: map[ids.Inode]*fusefs.Slot{}, dirtySet: map[*inode]struct{}{},
		handles: map[uint64]*handle{}, flying: map[uint64]struct{}{}, count: newCounts(), spoilt: cfg.Lost,
		changes: cfg.Memory.Log(uint64(cfg.Group)), slot: cfg.slot, foldAt: foldAt,
	}
	if c.slot == nil {
		c.slot = cfg.Memory.Take(slotSession, uint64(cfg.Group))
	}
	c.most.Store(minDirty)
	return c
}

// Serve registers the callbacks of the clients of all groups; of returns the client
// of one, nil if this node has none.
func Serve(p Peers, of func(ids.Group) *Client) {
	callback := func(method string, f func(c *Client, ctx context.Context, from ids.Node, req []byte) (any, error), none any) {
		p.Handle(method, func(ctx context.Context, from ids.Node, req, _ []byte) (any, []byte, error) {
			q, err := decode[vice.Caller](req)
			if err != nil {
				return nil, nil, err
			}
			c := of(q.Group)
			if c == nil {
				return none, nil, nil
			}
			r, err := f(c, ctx, from, req)
			return r, nil, err
		})
	}
	callback(vice.MethodRecall, (*Client).onRecall, vice.RecallReply{})
	callback(vice.MethodRecallMany, (*Client).onRecallMany, vice.RecallManyReply{})
	callback(vice.MethodTakeover, (*Client).onTakeover, vice.TakeoverReply{Unknown: true})
	callback(vice.MethodMoved, (*Client).onMoved, vice.Empty{})
	callback(vice.MethodSettle, (*Client).onSettle, vice.Empty{})
}

// SetKernel tells the client whose caches to empty. Before it, there are none.
func (c *Client) SetKernel(k Kernel) {
	if root := c.inode(ids.RootInode); c.cfg.Group == ids.RootGroup { // the kernel has it without looking it up
		root.mu.Lock()
		if root.lookups == 0 {
			c.named(root)
		}
		root.mu.Unlock()
	}
	c.kernel.Store(&k)
}

// Run keeps the session and ships what is pending, until ctx ends; then it ships
// once more.
func (c *Client) Run(ctx context.Context) error {
	var wg sync.WaitGroup
	if c.begin != nil {
		wg.Go(func() { c.begin(ctx) })
	}
	wg.Go(func() { c.keepSession(ctx) })
	wg.Go(func() { c.shipRegularly(ctx) })
	wg.Go(func() { c.sweepRegularly(ctx) })
	wg.Wait()
	for { // a session that was lost is given up whole
		c.mu.Lock()
		losing, changed := c.losing, c.changed
		c.mu.Unlock()
		if !losing {
			return nil
		}
		<-changed
	}
}

// keepSession opens a session, renews it, and opens another when it is lost.
func (c *Client) keepSession(ctx context.Context) {
	var again sync.WaitGroup
	defer again.Wait()
	for ctx.Err() == nil {
		c.mu.Lock()
		wait, changed := c.losing || c.resting.Load() || c.gone.Load(), c.changed
		c.mu.Unlock()
		if wait {
			select {
			case <-changed:
			case <-ctx.Done():
			}
			continue
		}
		if s, _ := c.current(); s.id == 0 {
			c.parted.CompareAndSwap(0, int64(clock.Now()))
			if err := c.openSession(ctx); err != nil {
				c.cfg.Log.Debug("no session yet", "err", err)
				pause(ctx, 100*time.Millisecond)
			} else {
				again.Go(func() { c.reopen(ctx) })
			}
			continue
		}
		s, valid := c.current()
		if c.resuming.Load() {
			c.resume(ctx, s)
			continue
		}
		if !valid {
			c.doubt()
		}
		next := vice.RenewEvery
		if err := c.renew(ctx, s); errs.Has(err, errs.Stale) {
			c.lose(s.epoch, err.Error())
			continue
		} else if err != nil {
			next = renewAgain
		}
		if left := clock.Instant(c.expires.Load()).Sub(clock.Now()); left > 0 {
			next = min(next, left)
		}
		pause(ctx, next)
	}
}

// pause waits for d or the end of ctx.
func pause(ctx context.Context, d time.Duration) {
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-ctx.Done():
	case <-t.C:
	}
}

func (c *Client) openSession(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, openLimit)
	defer cancel()
	nonce := rand.Uint64()
	var r vice.OpenReply
	var sent clock.Instant
	for { // each attempt on its own: the session counts from when it was asked for
		sent = clock.Now()
		err := c.once(ctx, vice.MethodOpen, vice.OpenRequest{Caller: vice.Caller{Group: c.cfg.Group}, Nonce: nonce}, &r)
		if err == nil {
			break
		}
		if !retry(err) || ctx.Err() != nil {
			return err
		}
		pause(ctx, openAgain)
	}
	if clock.Now().Sub(sent) > vice.ClientTerm {
		return errs.E(errs.Timeout, "open session", "", "the answer took longer than the session lasts")
	}
	c.mu.Lock()
	c.seq, c.doubted = 0, nil
	c.collected.Store(r.Collections)
	c.setSession(session{id: r.Session, term: r.Term, epoch: c.sess.epoch})
	clear(c.flying)
	c.expires.Store(int64(sent.Add(vice.ClientTerm)))
	c.parted.Store(0)
	c.wakeLocked()
	c.mu.Unlock()
	c.cfg.Log.Info("session opened", "session", uint64(r.Session), "term", r.Term)
	return nil
}

// reopen tells the leader of a new session which inodes are open here, so that it
// keeps them when their names go.
func (c *Client) reopen(ctx context.Context) {
	var open []*inode
	c.mu.Lock()
	for _, h := range c.handles {
		open = append(open, h.in)
	}
	c.mu.Unlock()
	ctx, cancel := limit(ctx)
	defer cancel()
	for _, in := range open {
		in.mu.Lock()
		closed := in.opens == 0
		if !closed {
			in.opens++ // so that who closes it meanwhile leaves it to us to say so
		}
		in.mu.Unlock()
		if closed {
			continue
		}
		if _, err := c.ensure(ctx, in, need{mode: vice.Read, open: true, once: true}, nil); err != nil {
			c.cfg.Log.Warn("the leader was not told of an open file", "inode", uint64(in.ino), "err", err)
		}
		c.closeInode(in, false, nil)
	}
}

func (c *Client) renew(ctx context.Context, s session) error {
	ctx, cancel := context.WithTimeout(ctx, renewLimit)
	defer cancel()
	sent := clock.Now()
	var r vice.RenewReply
	if err := c.once(ctx, vice.MethodRenew, vice.RenewRequest{Caller: c.caller(s), Acked: c.acked(), Steps: c.steps.Load()}, &r); err != nil {
		return err
	}
	c.mu.Lock()
	if c.sess.id != s.id {
		c.mu.Unlock()
		return nil
	}
	c.collected.Store(r.Collections)
	if e := int64(sent.Add(vice.ClientTerm)); e > c.expires.Load() {
		c.expires.Store(e)
	}
	doubted := c.doubted != nil && c.alive()
	if doubted {
		c.doubted = nil
		c.wakeLocked()
	}
	c.mu.Unlock()
	if doubted {
		c.cfg.Log.Info("session goes on", "session", uint64(s.id), "after", clock.Now().Sub(clock.Instant(c.parted.Swap(0))).Round(time.Millisecond))
	}
	return nil
}

func (c *Client) caller(s session) vice.Caller {
	return vice.Caller{Group: c.cfg.Group, Session: s.id, Term: s.term}
}

// wakeLocked tells those who wait that the session changed.
func (c *Client) wakeLocked() {
	close(c.changed)
	c.changed = make(chan struct{})
}

// current returns the session and whether it may be relied on now.
func (c *Client) current() (session, bool) {
	c.mu.Lock()
	s := c.sess
	c.mu.Unlock()
	return s, s.id != 0 && c.alive()
}

// alive reports whether the session has time left on this node's clock.
func (c *Client) alive() bool { return int64(clock.Now()) < c.expires.Load() }

// valid waits for a session that may be relied on, but not for a caller who is gone:
// nothing was begun yet. A program that is killed has to end before there is one (lose).
func (c *Client) valid(ctx context.Context) (session, error) {
	var gone <-chan struct{}
	if caller, ok := ctx.Value(callerKey{}).(context.Context); ok {
		gone = caller.Done()
	}
	for {
		c.mu.Lock()
		s, changed := c.sess, c.changed
		c.mu.Unlock()
		if s.id != 0 && c.alive() && !c.replaying.Load() {
			return s, nil
		}
		if c.gone.Load() {
			return session{}, errs.E(errs.NotFound, "", "", "the volume is gone")
		}
		if c.hopeless(ctx) {
			return session{}, errs.E(errs.Timeout, "", "", "no session with the volume's leader for long: too few storing nodes answer")
		}
		select {
		case <-changed:
		case <-time.After(50 * time.Millisecond): // expired, and not lost yet
		case <-gone:
			return session{}, errs.E(errs.Interrupted, "", "", "interrupted")
		case <-ctx.Done():
			return session{}, gaveUp(ctx, "no session with the volume's leader: too few storing nodes answer")
		}
	}
}

// gaveUp says why an operation ended early.
func gaveUp(ctx context.Context, why string) error {
	if context.Cause(ctx) == context.DeadlineExceeded {
		return errs.E(errs.Timeout, "", "", "%s", why)
	}
	return errs.E(errs.Interrupted, "", "", "interrupted")
}

// retry reports whether another attempt, perhaps at another node, may succeed.
func retry(err error) bool {
	switch errs.ClassOf(err) {
	case errs.NotLeader, errs.Unavailable, errs.Timeout, errs.NoQuorum, errs.Busy:
		return true
	}
	return false
}

// once makes one attempt at the node believed to lead the group.
func (c *Client) once(ctx context.Context, method string, req, resp any) error {
	n := ids.Node(c.leader.Load())
	if n == 0 {
		if n = c.findLeader(ctx); n == 0 {
			return errs.E(errs.NoQuorum, method, "", "no node knows who leads the volume")
		}
		c.leader.Store(uint64(n))
	}
	_, err := c.cfg.Peers.Call(ctx, n, method, req, nil, resp)
	if err != nil && (retry(err) || errs.Has(err, errs.Unauthorized)) { // perhaps another leads
		c.leader.CompareAndSwap(uint64(n), 0)
	}
	return err
}

// findLeader asks the members.
func (c *Client) findLeader(ctx context.Context) ids.Node {
	for _, n := range c.cfg.Members() {
		ctx, cancel := context.WithTimeout(ctx, whereLimit)
		var r vice.WhereReply
		_, err := c.cfg.Peers.Call(ctx, n, vice.MethodWhere, vice.Caller{Group: c.cfg.Group}, nil, &r)
		cancel()
		if err == nil && r.Leader != 0 {
			return r.Leader
		}
	}
	return 0
}

// ask makes a request under the session, until it is answered by the leader that
// the session's leases come from, and returns the session it was answered under.
// build makes the request anew for each attempt.
func ask[R any](c *Client, ctx context.Context, method string, build func(vice.Caller) any) (R, session, error) {
	for wait := askFirst; ; wait = min(2*wait, askMost) {
		var r R
		s, err := c.valid(ctx)
		if err != nil {
			return r, s, err
		}
		err = c.once(ctx, method, build(c.caller(s)), &r)
		if err == nil {
			if now, ok := c.current(); ok && now == s {
				return r, s, nil
			}
			continue // the answer is of a time that is over
		}
		if errs.Has(err, errs.Stale) {
			c.lose(s.epoch, err.Error())
			continue
		}
		if !retry(err) {
			return r, s, err
		}
		if ctx.Err() != nil {
			return r, s, gaveUp(ctx, err.Error())
		}
		pause(ctx, wait)
	}
}

// terms are what goes with operations.
type terms struct {
	relinquish []vice.Held // leases held in the first session's term
	want       []ids.Inode // directories on which a lease is wanted afterwards
	keep       []ids.Inode // directories on which a lease for writing is kept
	busy       *again      // with keep: set to how it was sent, if the leader would have to wait
	// What is created is open from the start: the leader keeps it for this node
	// until *opened, which apply sets, has been called.
	opened *func()
	judged *vice.Judged // see there
	// The last operation is a program's own, and must not be done twice: that it is
	// on its way outlives this process. Once is how an earlier one has sent it.
	own  bool
	once again
	// The last operation is left out if leases have to be waited for, and has no result
	// then. The log decides it once, whatever number of attempts it takes.
	prompt bool
	// Done here, under leases for writing. It is sent under *number, which apply sets, until it
	// is answered.
	number *uint64
}

// apply has operations done exactly once, under the session first: in no other
// would they be about the same leases. Their results may be relied on whatever
// became of the leader; leases given with them only if fresh.
func (c *Client) apply(ctx context.Context, first session, ops []volume.Op, t terms) (r vice.ApplyReply, s session, fresh bool, err error) {
	landed := func() {}
	switch {
	case t.number != nil:
		defer func() {
			if err == nil {
				c.unsent.landed = append(c.unsent.landed, landed)
			}
		}()
	case t.own && t.opened == nil: // until then it may be asked anew, by the next process
		defer func() { fusefs.Answered(ctx, landed) }()
	case t.opened == nil:
		defer func() { landed() }()
	default:
		defer func() { *t.opened = landed }()
	}
	if s, err = c.still(ctx, first); err != nil {
		return r, s, false, err
	}
	c.mu.Lock()
	if c.sess.id != first.id {
		c.mu.Unlock()
		return r, s, false, lostErr()
	}
	seq := t.once.seq
	if t.number != nil {
		seq = *t.number
	}
	if t.once.seq != 0 && t.once.under != first.id {
		c.mu.Unlock()
		return r, s, false, unsureErr()
	}
	if seq == 0 {
		c.seq++
		seq = c.seq
		c.slot[sessionSeq].Store(seq)
	}
	if t.number != nil {
		*t.number = seq
		c.unsent.slot[shipNumber].Store(seq) // before anybody can do it
	}
	c.flying[seq] = struct{}{}
	c.mu.Unlock()
	if t.own {
		fusefs.Note(ctx, uint64(first.id), seq<<seqShift|uint64(len(ops)))
	}
	landed = sync.OnceFunc(func() {
		c.mu.Lock()
		if c.sess.id == first.id { // another session counts anew
			delete(c.flying, seq)
		}
		c.mu.Unlock()
	})
	stored := c.stored.Load() // of these operations: other parts of a ship have blocks of their own
	for wait := askFirst; ; wait = min(2*wait, askMost) {
		q := vice.ApplyRequest{Caller: c.caller(s), Seq: seq, Acked: c.acked(), Ops: ops, Open: t.opened != nil, Judged: t.judged, Prompt: t.prompt, Own: t.number != nil, Keep: t.keep, Stored: stored}
		if s == first { // else the leader knows these leases no more
			q.Relinquish, q.Want = t.relinquish, t.want
		}
		r = vice.ApplyReply{}
		err = c.once(ctx, vice.MethodApply, q, &r)
		if err == nil {
			c.steps.Add(1)
		}
		if err == nil && r.Busy && t.busy != nil {
			*t.busy = again{seq, len(ops), first.id}
			return r, s, false, errBusy
		}
		if n := len(r.Results); err == nil && n != len(ops) && !(t.prompt && n == len(ops)-1) && !(t.number != nil && c.unsent.again) {
			return r, s, false, errs.E(errs.Corrupt, "apply", "", "%d results for %d operations", len(r.Results), len(ops))
		}
		if err == nil {
			now, ok := c.current()
			return r, s, ok && now == s && s == first, nil
		}
		if errs.Has(err, errs.BlockTooOld) {
			var since uint64
			if since, err = c.storeAgain(ctx, s, ops); err == nil {
				stored = since
				continue
			}
		}
		if errs.Has(err, errs.Stale) {
			if t.once.seq != 0 && c.renew(ctx, s) == nil { // it was answered, and the answer is forgotten
				return r, s, false, unsureErr()
			}
			c.lose(s.epoch, err.Error())
			return r, s, false, lostErr()
		}
		if !retry(err) {
			return r, s, false, err
		}
		if ctx.Err() != nil {
			return r, s, false, gaveUp(ctx, err.Error())
		}
		pause(ctx, wait)
		if s, err = c.still(ctx, first); err != nil {
			return r, s, false, err
		}
	}
}

// errBusy says that the leader would have to wait for leases, and this node keeps some.
var errBusy = errs.E(errs.Busy, "", "", "another node uses it")

// still waits until the session first may be relied on, perhaps in a later term.
// It fails at once when that session is lost: purge waits for some who call it.
func (c *Client) still(ctx context.Context, first session) (session, error) {
	for {
		c.mu.Lock()
		s, changed := c.sess, c.changed
		c.mu.Unlock()
		switch {
		case s.id != first.id || s.id == 0:
			return s, lostErr()
		case c.alive():
			return s, nil
		}
		if c.hopeless(ctx) {
			return session{}, errs.E(errs.Timeout, "", "", "no session with the volume's leader for long: too few storing nodes answer")
		}
		select {
		case <-changed:
		case <-time.After(50 * time.Millisecond): // expired, and not lost yet
		case <-ctx.Done():
			return s, gaveUp(ctx, "no session with the volume's leader: too few storing nodes answer")
		}
	}
}

func lostErr() error {
	return errs.E(errs.IO, "", "", "this node was cut off for longer than its session lasts")
}

// acked returns the sequence number below which all are answered.
func (c *Client) acked() uint64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	a := c.seq + 1
	for s := range c.flying {
		a = min(a, s)
	}
	return a
}

// call decodes a callback's request and checks that it is for this session.
func decode[Q any](req []byte) (Q, error) {
	var q Q
	err := wire.Unmarshal(req, &q)
	return q, err
}
