package block

import (
	"context"
	"log/slog"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/base/buffer"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/store/claims"
	"github.com/unum-os/unum/internal/store/claims/claimdb"
	"github.com/unum-os/unum/internal/store/diskcache"
	"github.com/unum-os/unum/internal/store/disks"
	"github.com/unum-os/unum/internal/store/placement"
	"github.com/unum-os/unum/internal/store/segment"
)

// RPC is what the store needs of the node's endpoint.
type RPC interface {
	Handle(method string, h func(ctx context.Context, from ids.Node, req []byte, data []byte) (resp any, respData []byte, err error))
	Call(ctx context.Context, to ids.Node, method string, req any, data []byte, resp any) (respData []byte, err error)
	// HandleBorrowing is Handle for a handler that retains data if it needs it after it has returned.
	HandleBorrowing(method string, h func(ctx context.Context, from ids.Node, req []byte, data *buffer.Buffer) (resp any, respData []byte, err error))
	// Delivered returns a count that grows by the bytes of large calls as they reach a node.
	Delivered(to ids.Node) uint64
}

// Config describes the node that a Store runs on. A zero CacheBytes takes the default.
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

// defaultCache is the memory for blocks read, in bytes: some dozens of files.
const defaultCache = 32 << 20

// times are the durations that tests may shorten.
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

// env is the configuration that all parts share. It does not change after New, and refers to no part.
type env struct {
	cfg   Config
	log   *slog.Logger
	times times
}

// alive reports whether a node is believed to be alive. This node always is.
func (e *env) alive(n ids.Node) bool { return n == e.cfg.Self || e.cfg.Alive(n) }

// keepersAlive reports whether every node that the placement assigns blocks to is alive.
func (e *env) keepersAlive() bool {
	return !slices.ContainsFunc(e.cfg.Placement().Keepers(), func(n ids.Node) bool { return !e.alive(n) })
}

// reachesAll reports whether a census can ask every node of the table.
func (e *env) reachesAll(place *placement.Map) bool {
	return !slices.ContainsFunc(place.Table().Nodes, func(n placement.Node) bool { return !e.alive(n.ID) })
}

// packed reports whether a block of the volume is to be packed.
func (e *env) packed(v ids.Volume) bool { return e.cfg.Packed != nil && e.cfg.Packed(v) }

// dutiesOf returns a function that gives this node's duty for a block in each volume.
func (e *env) dutiesOf(place *placement.Map, name ids.BlockName) func(ids.Volume) claims.Duty {
	return func(v ids.Volume) claims.Duty { return claims.DutyOf(place, e.cfg.Self, v, name) }
}

func (e *env) matchesName(name segment.Name, data []byte) bool { return Matches(e.cfg.Key, name, data) }

// readVolume asks a volume for a page of its journal or of its blocks, within the time limit of one call.
func (e *env) readVolume(ctx context.Context, v ids.Volume, q claims.Query) (claims.Page, error) {
	ctx, cancel := context.WithTimeout(ctx, e.times.call)
	defer cancel()
	return e.cfg.Volumes.Read(ctx, v, q)
}
