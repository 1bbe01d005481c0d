package block

import (
	"context"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"lukechampine.com/blake3"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/store/claims/claimdb"
	"github.com/unum-os/unum/internal/store/diskcache"
	"github.com/unum-os/unum/internal/store/disks"
	"github.com/unum-os/unum/internal/store/erasure"
	"github.com/unum-os/unum/internal/store/placement"
	"github.com/unum-os/unum/internal/store/segment"
)

// RPC is what the client needs of the node's endpoint.
type RPC interface {
	Handle(method string, h func(ctx context.Context, from ids.Node, req []byte, data []byte) (resp any, respData []byte, err error))
	Call(ctx context.Context, to ids.Node, method string, req any, data []byte, resp any) (respData []byte, err error)
}

// Config says who the client is and what it works with. Zero CacheBytes takes
// the default.
type Config struct {
	Self  ids.Node
	RPC   RPC
	Local *disks.Set // this node's store; nil: it stores nothing
	Key   [32]byte   // of all volumes

	// Placement says which nodes keep a block, dead or alive: another map when that
	// changes. Alive says whether a node is believed to be. Neither may block.
	Placement func() *placement.Map
	Alive     func(ids.Node) bool
	// DeadFor returns how long a node that is not Alive has been so. It may be nil.
	DeadFor func(ids.Node) time.Duration
	// Votes is how many storing nodes vote about the names of blocks: as many losses as
	// those bear, a block has to bear too. Nil: all that are placed.
	Votes func() int
	// Witnessed reports whether a witness votes with the replicas, and those that are not
	// alive had the time to be heard of. Nil: none does.
	Witnessed func() bool
	// Holders returns nodes that may have blocks besides, of an earlier placement. They
	// are asked last, and sent nothing. Nil: there are none.
	Holders func() []ids.Node

	// Packed reports whether a volume's blocks are to take less room on the disks, for some work. Nil: none's are.
	Packed func(ids.Volume) bool

	// Changes returns a number that grows while files are changed, on whichever node: repair makes way
	// then. It may not block. Nil: only gets, puts and hints tell that programs work.
	Changes func() uint64

	// Leaving reports whether this node is to take no blocks any more, because it
	// leaves and others have its place. Nil: it never is.
	Leaving func() bool

	// Claims records which volumes need the pieces in Local, and Volumes says what they reference. Both are
	// required with Local.
	Claims  *claimdb.DB
	Volumes Volumes
	// Kept calls yield for the blocks that this node needs for itself, until it returns false. Nil: there are none.
	Kept func(yield func(ids.BlockName) bool) error

	// Recovering reports whether a recovery has begun and may not have listed all volumes yet. It may be nil.
	Recovering func() bool
	// Hold returns an error while this node must release no claim and free no space. It may be nil.
	Hold func() error

	// DiskCache keeps blocks read from peers. It may be nil, and is used only with Local.
	DiskCache *diskcache.Cache

	CacheBytes int64 // memory for blocks read; 32 MiB: some dozens of files being read
	Log        *slog.Logger
}

// Client reads and writes the blocks of all volumes. Its methods may be called
// concurrently, before Run too.
type Client struct {
	cfg     Config
	log     *slog.Logger
	cache   cache
	repair  repair
	pace    pace
	convert conversion
	walked  atomic.Pointer[placement.Map] // by which all wants were put on repair's list; nil: they were not
	times   times
	count   counters

	restore    atomic.Pointer[Restore] // as it was last worked out
	putLatency latency

	journals    journals
	collector   collector
	inventory   inventory
	claimBudget claimBudget

	base  context.Context // ends with Run: of work that outlives its caller
	stop  context.CancelFunc
	tasks tasks

	mu      sync.Mutex
	fetches map[ids.BlockName]*fetch // gets under way
}

// times are the client's durations; tests have no others.
type times struct {
	call    time.Duration // one call to one peer; a block over a slow line takes seconds
	grace   time.Duration // a put waits for the rest after Need have answered
	hedge   time.Duration // a get asks the next peer after silence
	settle  time.Duration // a newly named block may be on its way here: repair waits
	census  time.Duration // repair waits for peers to say which copies they have
	backoff time.Duration // between attempts to repair one block; doubles
	longest time.Duration // what backoff doubles up to
	tick    time.Duration // looking at who is alive
	rewalk  time.Duration // between walks at least, if they take long
	recount time.Duration // between counts of all that is missing at least
	collect time.Duration // between collections at least
	later   time.Duration // the same if there is little to give back
	again   time.Duration // the same if others were to get some of it first
	scrub   time.Duration // in which all blocks here are read once
	cold    time.Duration // a block of a striped volume stays replicated after it was written
	poll    time.Duration // between questions to all nodes for their journals' heads
	compare time.Duration // between routine comparisons of the claims with each volume and with the store
	rescan  time.Duration // between scans for blocks to convert; less just after a placement change
}

var defaultTimes = times{
	call:    5 * time.Second,
	grace:   250 * time.Millisecond,
	hedge:   200 * time.Millisecond,
	settle:  time.Second,
	census:  2 * time.Second,
	backoff: time.Second,
	longest: time.Minute,
	tick:    time.Second,
	rewalk:  10 * time.Second,
	recount: time.Minute,
	collect: 20 * time.Second,
	later:   5 * time.Minute,
	again:   time.Minute,
	scrub:   7 * 24 * time.Hour,
	cold:    time.Minute,
	poll:    time.Hour,
	compare: 30 * 24 * time.Hour,
	rescan:  5 * time.Second,
}

// defaultCache is the memory for blocks read, in bytes: some dozens of files.
const defaultCache = 32 << 20

// New makes a client and registers its handlers if the node stores. It starts
// nothing.
func New(cfg Config) *Client {
	if cfg.CacheBytes == 0 {
		cfg.CacheBytes = defaultCache
	}
	if cfg.Log == nil {
		cfg.Log = slog.New(slog.DiscardHandler)
	}
	c := &Client{cfg: cfg, log: cfg.Log, times: defaultTimes, fetches: map[ids.BlockName]*fetch{}}
	c.cache.init(cfg.CacheBytes)
	c.repair.init()
	c.convert.init()
	c.journals.init()
	c.collector.init()
	c.inventory.wake, c.inventory.small = make(chan struct{}, 1), smallStore
	c.base, c.stop = context.WithCancel(context.Background())
	if cfg.Local != nil {
		c.serve()
	}
	return c
}

// NameOf returns the name of data in the volume with that key.
func NameOf(key [32]byte, data []byte) ids.BlockName {
	var n ids.BlockName
	h := blake3.New(len(n), key[:])
	h.Write(data)
	h.Sum(n[:0])
	return n
}

// Need is how many replicas must have a block: a majority. Of two one is enough while the
// other is dead, if a witness votes: what names the block can be changed then, and may not
// wait for the dead one.
func Need(replicas, live int, witnessed bool) int {
	if replicas == 2 && live == 1 && witnessed {
		return 1
	}
	return replicas/2 + 1
}

// Stats counts since New; Missing and Repairs tell the present.
type Stats struct {
	CacheHits  uint64 // gets answered from memory
	LocalReads uint64 // from the own store
	PeerReads  uint64 // from a peer
	BadLocal   uint64 // own copies found damaged
	BadPeer    uint64 // answers that were not the block asked for
	Degraded   uint64 // puts that reached Need but not all replicas
	Repaired   uint64 // copies fetched by repair, or replaced by a get
	Walks      uint64 // of the wants, finished
	Missing    int    // copies known to be missing here
}

type counters struct {
	cacheHits, localReads, peerReads, badLocal, badPeer, degraded, repaired, walks      atomic.Uint64
	gets, puts, peerPuts, putBytes, collected, repairedBytes, decoded, converted, hints atomic.Uint64

	read, damaged atomic.Uint64 // by the scrub: bytes, places
	scrubbed      atomic.Int64  // when it ended last, in Unix seconds; 0: not yet

	late             atomic.Int64 // bytes on their way to replicas that puts did not wait for
	reading, writing atomic.Int64 // at the own disk: reads in hand, bytes being written
}

// Stats returns the counts.
func (c *Client) Stats() Stats {
	return Stats{
		CacheHits:  c.count.cacheHits.Load(),
		LocalReads: c.count.localReads.Load(),
		PeerReads:  c.count.peerReads.Load(),
		BadLocal:   c.count.badLocal.Load(),
		BadPeer:    c.count.badPeer.Load(),
		Degraded:   c.count.degraded.Load(),
		Repaired:   c.count.repaired.Load(),
		Walks:      c.count.walks.Load(),
		Missing:    c.Missing(),
	}
}

// alive is Alive, but this node always is.
func (c *Client) alive(n ids.Node) bool { return n == c.cfg.Self || c.cfg.Alive(n) }

// packed reports whether a block of the volume is to be packed.
func (c *Client) packed(v ids.Volume) bool { return c.cfg.Packed != nil && c.cfg.Packed(v) }

// write claims a copy for a volume and puts it into the own store.
func (c *Client) write(v ids.Volume, name ids.BlockName, data []byte, packed bool) error {
	if err := c.claim(v, name, erasure.Kind{}); err != nil {
		return err
	}
	if c.cfg.DiskCache != nil {
		defer c.cfg.DiskCache.Remove(name)
	}
	if packed {
		return c.cfg.Local.PutPacked(segment.Name(name), data)
	}
	return c.cfg.Local.Put(segment.Name(name), data)
}

// local reads the block from the own store, to buf if that is not nil, and verifies it; a
// bad copy is forgotten and counted. Class NotFound: there is none.
func (c *Client) local(name ids.BlockName, buf *[ids.MaxBlock]byte) ([]byte, error) {
	if c.cfg.Local == nil {
		return nil, errs.E(errs.NotFound, "get block", short(name), "this node is not a storage node")
	}
	var to []byte
	if buf != nil {
		to = buf[:]
	}
	data, err := c.cfg.Local.GetUnverified(name, to)
	if err == nil {
		if NameOf(c.cfg.Key, data) == name {
			return data, nil
		}
		data, err = c.cfg.Local.Get(name, to) // which notes what the checksum tells
	}
	switch {
	case err == nil && NameOf(c.cfg.Key, data) != name:
		c.cfg.Local.Forget(segment.Name(name))
		err = errs.E(errs.Corrupt, "get block", short(name), "hash mismatch")
	case err == nil:
		return data, nil
	case errs.Has(err, errs.NotFound):
		return nil, err
	}
	if !c.cfg.Local.Has(name) && !errs.Has(err, errs.Unavailable) { // the store, or we, gave it up
		c.log.Warn("local copy of a block is bad", "block", short(name), "err", err)
		c.replace(name, erasure.Kind{}, c.times.backoff, false) // who asked may have it from a peer by now
	}
	return nil, err
}

// tasks are goroutines that outlive the call that began them, until close.
type tasks struct {
	mu     sync.Mutex
	wg     sync.WaitGroup
	closed bool
}

// goes runs f unless close was called; it reports whether it does.
func (t *tasks) goes(f func()) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.closed {
		return false
	}
	t.wg.Go(f)
	return true
}

// close refuses further ones and waits for the rest.
func (t *tasks) close() {
	t.mu.Lock()
	t.closed = true
	t.mu.Unlock()
	t.wg.Wait()
}

// gaveUp is the error of a caller whose context has ended.
func gaveUp(ctx context.Context, op string, name ids.BlockName) error {
	if context.Cause(ctx) == context.DeadlineExceeded {
		return errs.E(errs.Timeout, op, short(name), "no answer in time")
	}
	return errs.E(errs.Interrupted, op, short(name), "%w", context.Cause(ctx))
}
