package block

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/unum-os/unum/internal/base/buffer"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/store/erasure"
	"github.com/unum-os/unum/internal/store/segment"
)

// reader gets blocks from memory, the local store, the disk cache or the peers.
type reader struct {
	*env
	local    *localStore
	list     *repairList
	cache    *cache
	tasks    *tasks
	activity *activity

	cacheHits, localReads, peerReads, decoded atomic.Uint64 // blocks read, by source
	badPeer                                   atomic.Uint64 // answers that were not the requested block
	reading                                   atomic.Int64  // reads of the local store under way
	backgroundLatency                         latency       // of the peers' answers to repair and other background work

	mu      sync.Mutex
	fetches map[ids.BlockName]*fetch
}

func newReader(e *env, local *localStore, list *repairList, cache *cache, tasks *tasks, activity *activity) *reader {
	return &reader{env: e, local: local, list: list, cache: cache, tasks: tasks, activity: activity, fetches: map[ids.BlockName]*fetch{}}
}

// fetch is a get under way; those who want the same block share it.
type fetch struct {
	waiters int  // guarded by reader.mu
	keep    bool // in the cache; guarded by reader.mu
	cancel  context.CancelFunc
	done    chan struct{}  // closed when data and err are final
	data    *buffer.Buffer // has a reference for each waiter
	err     error
}

// Get returns the block's bytes, verified. They are shared: nobody may change
// them. Memory is asked first, then the own store, the disk cache and the replicas. It
// fails with class Unavailable when a replica that may have the block does not
// answer, IO when all have answered and none has a good copy, or Timeout or
// Interrupted when ctx ends.
func (rd *reader) Get(ctx context.Context, name ids.BlockName) ([]byte, error) {
	h, err := rd.get(ctx, name, true)
	if err != nil {
		return nil, err
	}
	return h.Data, nil // and h is never released
}

// Borrow is Get for a caller that calls done when it no longer needs the bytes, whose memory is then reused. once says
// that the caller will not read the block again, as when it streams a large file: a local block is then not cached.
func (rd *reader) Borrow(ctx context.Context, name ids.BlockName, once bool) (data []byte, done func(), err error) {
	h, err := rd.get(ctx, name, !once || rd.cfg.Local == nil)
	if err != nil {
		return nil, nil, err
	}
	return h.Data, h.Release, nil
}

// Near is Borrow for a block that this node has; it reports whether there is one.
func (rd *reader) Near(ctx context.Context, name ids.BlockName) (data []byte, done func(), ok bool) {
	if rd.cfg.Local == nil || !rd.cfg.Local.Has(segment.Name(name)) {
		return nil, nil, false
	}
	data, done, err := rd.Borrow(ctx, name, false)
	return data, done, err == nil
}

// get returns the block with one reference, which the caller may release. keep says that the block is worth caching.
func (rd *reader) get(ctx context.Context, name ids.BlockName, keep bool) (*buffer.Buffer, error) {
	rd.activity.record()
	if h := rd.cache.get(name); h != nil {
		rd.cacheHits.Add(1)
		return h, nil
	}
	rd.mu.Lock()
	f := rd.fetches[name]
	if f == nil {
		fctx, cancel := context.WithCancel(rd.tasks.ctx)
		f = &fetch{cancel: cancel, done: make(chan struct{})}
		if !rd.tasks.start(func() { rd.runFetch(fctx, name, f) }) {
			rd.mu.Unlock()
			cancel()
			return nil, errs.E(errs.Unavailable, "get block", short(name), "this node is stopping")
		}
		rd.fetches[name] = f
	}
	f.waiters++
	f.keep = f.keep || keep
	rd.mu.Unlock()

	select {
	case <-f.done:
		return f.data, f.err
	case <-ctx.Done():
	}
	rd.mu.Lock()
	if f.waiters--; f.waiters == 0 {
		f.cancel() // nobody wants it any more
		if rd.fetches[name] == f {
			delete(rd.fetches, name)
		}
	}
	rd.mu.Unlock()
	return nil, gaveUp(ctx, "get block", name)
}

// runFetch finds a block and hands it to the fetch's waiters. It also stores the block if repair wants it.
func (rd *reader) runFetch(ctx context.Context, name ids.BlockName, f *fetch) {
	defer f.cancel()
	var memory *buffer.Buffer
	var buf *[ids.MaxBlock]byte
	if rd.cfg.Local != nil {
		memory = buffer.New(ids.MaxBlock)
		buf = (*[ids.MaxBlock]byte)(memory.Data)
	}
	got, err := rd.find(ctx, name, buf)
	if f.err = err; err == nil {
		f.data = hold(got.data, memory)
		defer f.data.Release()
	}
	rd.mu.Lock()
	if err == nil {
		for range f.waiters {
			f.data.Retain()
		}
		if f.keep {
			rd.cache.put(name, f.data)
		}
	}
	if rd.fetches[name] == f {
		delete(rd.fetches, name)
	}
	rd.mu.Unlock()
	close(f.done)
	if !got.bad || err != nil {
		return
	}
	if of, wanted := rd.list.lookup(name); wanted { // repair need not fetch it again; if this fails it does
		_ = rd.local.restoreCopy(of, name, f.data.Data)
	}
}

// found is the result of asking for a block.
type found struct {
	data    []byte
	payload erasure.Payload // zero unless data was decoded from shards
	bad     bool            // the own store has no good copy
}

// find gets a block from a copy or from shards, into buf if it is local and fits. If the result is not in buf, an
// abandoned local read may still write there.
func (rd *reader) find(ctx context.Context, name ids.BlockName, buf *[ids.MaxBlock]byte) (found, error) {
	shards := gathering{}
	got, err := rd.findOnce(ctx, name, buf, shards)
	if errs.Has(err, errs.IO) && len(shards) > 0 { // the block may have changed its form between two answers
		return rd.findOnce(ctx, name, buf, shards)
	}
	return got, err
}

const (
	// likelyHolders is how many nodes at the head of a block's order are likely to have it: this one, and three replicas.
	likelyHolders = 4
	// slowestHedge is how many times longer than the first a later hedge waits at most.
	slowestHedge = 16
	// wideSearch is the number of nodes beyond which asking all of them overloads a busy cluster with handshakes.
	wideSearch = 16
	// holdersWait is how long a get there stays with the first nodes while several have not answered. It leaves half of
	// a file operation's time limit for the others.
	holdersWait = 10 * time.Second
)

// getResult is one node's answer to a get.
type getResult struct {
	node     ids.Node
	data     []byte
	shards   []erasure.Shard
	err      error
	repeated bool // from the repeater, which reports only successes
}

// findOnce asks the nodes that may have a block in turn, including this one. It asks the next when one fails or is
// slow. Once a node has answered with a shard, it asks as many at a time as shards are lacking.
//
// Each hedge waits twice as long as the one before, and while an answer is due, only hedges go beyond the likely holders.
// The readers of a popular block would otherwise connect to every node of the cluster as soon as its holders are busy.
func (rd *reader) findOnce(ctx context.Context, name ids.BlockName, buf *[ids.MaxBlock]byte, shards gathering) (got found, err error) {
	nodes := rd.order(name)
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	results := make(chan getResult, len(nodes)+repeatedHolders)
	again := repeater{rd: rd, name: name, buf: buf, results: results}
	hedge := time.NewTimer(0) // the first at once
	defer hedge.Stop()
	var failures []error
	var into []byte // buf, once this node has turned out to hold a shard
	silent, delay, began := false, rd.times.hedge, time.Now()
	if buf == nil && rd.cfg.Local != nil { // background work fills the link by itself, and a hedge would halve what it gets of it
		delay = max(delay, slower*rd.backgroundLatency.get())
	}
	for asked, left := 0, len(nodes); left > 0; {
		more, hedged := 1, false
		select {
		case <-hedge.C:
			hedged = asked > 0
		case r := <-results:
			if !r.repeated {
				left--
			}
			due := asked - (len(nodes) - left)
			if r.err == nil && r.shards == nil {
				got.data = r.data
				return got, nil
			}
			own := r.node == rd.cfg.Self
			got.bad = got.bad || own
			if r.err != nil {
				failures = append(failures, r.err)
				silent = silent || (!own || rd.local.mayHave(name)) && !errs.Has(r.err, errs.NotFound) && !errs.Has(r.err, errs.Corrupt)
				if asked < len(nodes) && errs.Unanswered(r.err) {
					again.start(ctx, r.node)
				}
				if due > 0 && asked >= likelyHolders && len(shards) == 0 {
					more = 0
				}
				break
			}
			if own && buf != nil {
				into = buf[:]
			}
			for _, s := range r.shards {
				var ok bool
				if got.data, got.payload, ok = rd.decode(shards, name, s, into); !ok {
					continue
				}
				rd.decoded.Add(1)
				if buf != nil && into == nil { // a holder's cache would take the space that stripes save
					rd.toDiskCache(name, got.data)
				}
				return got, nil
			}
			more = shards.lacking() - due
		case <-ctx.Done():
			return got, gaveUp(ctx, "get block", name)
		}
		waiting := asked - (len(nodes) - left) + int(again.asking.Load())
		if len(nodes) > wideSearch && asked > likelyHolders && waiting > 1 && len(shards) == 0 && time.Since(began) < holdersWait {
			hedge.Reset(min(delay, holdersWait-time.Since(began))) // the repeater does not report a refusal
			continue
		}
		if hedged {
			delay = max(delay, min(2*delay, slowestHedge*rd.times.hedge))
		}
		for ; more > 0 && asked < len(nodes); more-- {
			n := nodes[asked]
			if asked++; asked == likelyHolders+1 { // a busy holder may seem dead, and then comes last
				again.start(ctx, nodes[min(len(nodes), max(asked, 1+rd.cfg.Placement().Widest())):]...)
			}
			if !rd.tasks.start(func() {
				data, shards, err := rd.getFrom(ctx, n, name, buf)
				results <- getResult{node: n, data: data, shards: shards, err: err}
			}) {
				results <- getResult{node: n, err: errs.E(errs.Unavailable, "get block", short(name), "this node is stopping")}
			}
			hedge.Reset(delay)
		}
	}
	if len(shards) > 0 {
		failures = append(failures, fmt.Errorf("too few good shards: %d more needed", shards.lacking()))
	}
	why := errors.Join(failures...)
	if silent {
		return got, errs.E(errs.Unavailable, "get block", short(name), "no replica returned it: %w", why)
	}
	return got, errs.E(errs.IO, "get block", short(name), "no replica has a good copy: %w", why)
}

// maxReading is the number of unfinished local reads at which the local store is asked last. Each of them can occupy
// a thread for as long as the disk hangs.
const maxReading = 64

// order returns the nodes that may have a block, in the order in which to ask them: this node unless its disk is
// behind, the live nodes, and then the dead ones. The placement orders them differently for each block, so reads spread.
func (rd *reader) order(name ids.BlockName) []ids.Node {
	all := rd.cfg.Placement().Order(name)
	var live, dead []ids.Node
	switch behind := rd.reading.Load() >= maxReading; {
	case rd.cfg.Local == nil:
	case behind:
		dead = append(dead, rd.cfg.Self)
	default:
		live = append(live, rd.cfg.Self)
	}
	for _, n := range all {
		switch {
		case n == rd.cfg.Self:
		case rd.cfg.Alive(n):
			live = append(live, n)
		default:
			dead = append(dead, n)
		}
	}
	if rd.cfg.Holders != nil {
		for _, n := range rd.cfg.Holders() {
			if n != rd.cfg.Self && !slices.Contains(all, n) && rd.cfg.Alive(n) {
				live = append(live, n)
			}
		}
	}
	return append(live, dead...)
}

// getFrom asks one node, this one too (to buf, if it fits), and verifies what it has. Without buf, as
// for repair, it bypasses the disk cache.
func (rd *reader) getFrom(ctx context.Context, n ids.Node, name ids.BlockName, buf *[ids.MaxBlock]byte) ([]byte, []erasure.Shard, error) {
	if n == rd.cfg.Self {
		defer rd.reading.Add(-1)
		rd.reading.Add(1)
		data, err := rd.local.readCopy(name, buf)
		if err == nil {
			rd.localReads.Add(1)
		} else if buf != nil {
			if data, ok := rd.fromDiskCache(name, buf[:]); ok {
				return data, nil, nil
			}
		}
		if err != nil {
			if b, err := rd.local.readShards(name); err != nil {
				return nil, nil, err
			} else if b != nil {
				shards, err := erasure.Parse(name, b)
				return nil, shards, err
			}
		}
		return data, nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, rd.times.call)
	defer cancel()
	asked := time.Now()
	data, err := rd.cfg.RPC.Call(ctx, n, MethodGet, nameMsg{Name: name}, nil, nil)
	if err != nil {
		return nil, nil, errs.Wrap(err, "get block from", n.String())
	}
	if buf == nil {
		rd.backgroundLatency.add(time.Since(asked))
	}
	if erasure.IsShard(name, data) {
		if shards, err := erasure.Parse(name, data); err == nil {
			return nil, shards, nil
		}
	}
	if NameOf(rd.cfg.Key, data) != name {
		rd.badPeer.Add(1)
		rd.log.Warn("a peer sent data that does not match the requested block", "peer", n, "block", short(name), "bytes", len(data))
		return nil, nil, errs.E(errs.Corrupt, "get block from", n.String(), "the data does not match the block's hash")
	}
	rd.peerReads.Add(1)
	if buf != nil {
		rd.toDiskCache(name, data)
	}
	return data, nil, nil
}
