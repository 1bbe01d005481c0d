package block

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/store/erasure"
	"github.com/unum-os/unum/internal/store/segment"
)

// fetch is a get under way; those who want the same block share it.
type fetch struct {
	waiters int  // guarded by Client.mu
	keep    bool // in the cache; guarded by Client.mu
	cancel  context.CancelFunc
	done    chan struct{} // closed when data and err are final
	data    *held         // used once for each waiter
	err     error
}

// Get returns the block's bytes, verified. They are shared: nobody may change
// them. Memory is asked first, then the own store, the disk cache and the replicas. It
// fails with class Unavailable when a replica that may have the block does not
// answer, IO when all have answered and none has a good copy, or Timeout or
// Interrupted when ctx ends.
func (c *Client) Get(ctx context.Context, name ids.BlockName) ([]byte, error) {
	h, err := c.get(ctx, name, true)
	if err != nil {
		return nil, err
	}
	return h.data, nil // and h is never let go
}

// Borrow is Get for who calls done when it does not need the bytes any more: their memory
// is used again then. once says that it takes all of them and does not come back, as who
// reads a large file: a block of the own store is not kept in memory for its sake.
func (c *Client) Borrow(ctx context.Context, name ids.BlockName, once bool) (data []byte, done func(), err error) {
	h, err := c.get(ctx, name, !once || c.cfg.Local == nil)
	if err != nil {
		return nil, nil, err
	}
	return h.data, h.release, nil
}

// Near is Borrow for a block that this node has; it reports whether there is one.
func (c *Client) Near(ctx context.Context, name ids.BlockName) (data []byte, done func(), ok bool) {
	if c.cfg.Local == nil || !c.cfg.Local.Has(segment.Name(name)) {
		return nil, nil, false
	}
	data, done, err := c.Borrow(ctx, name, false)
	return data, done, err == nil
}

// get returns the block, used once for the caller. keep says that others may want it soon.
func (c *Client) get(ctx context.Context, name ids.BlockName, keep bool) (*held, error) {
	c.count.gets.Add(1)
	if h := c.cache.get(name); h != nil {
		c.count.cacheHits.Add(1)
		return h, nil
	}
	c.mu.Lock()
	f := c.fetches[name]
	if f == nil {
		fctx, cancel := context.WithCancel(c.base)
		f = &fetch{cancel: cancel, done: make(chan struct{})}
		if !c.tasks.goes(func() { c.fetch(fctx, name, f) }) {
			c.mu.Unlock()
			cancel()
			return nil, errs.E(errs.Unavailable, "get block", short(name), "this node is stopping")
		}
		c.fetches[name] = f
	}
	f.waiters++
	f.keep = f.keep || keep
	c.mu.Unlock()

	select {
	case <-f.done:
		return f.data, f.err
	case <-ctx.Done():
	}
	c.mu.Lock()
	if f.waiters--; f.waiters == 0 {
		f.cancel() // nobody wants it any more
		if c.fetches[name] == f {
			delete(c.fetches, name)
		}
	}
	c.mu.Unlock()
	return nil, gaveUp(ctx, "get block", name)
}

// fetch carries a get out.
func (c *Client) fetch(ctx context.Context, name ids.BlockName, f *fetch) {
	defer f.cancel()
	var buf *[ids.MaxBlock]byte
	if c.cfg.Local != nil {
		buf = spare.Get().(*[ids.MaxBlock]byte)
	}
	got, err := c.ask(ctx, name, buf)
	if f.err = err; err == nil {
		f.data = hold(got.data, buf)
		defer f.data.release()
	}
	c.mu.Lock()
	if err == nil {
		f.data.uses.Add(int32(f.waiters))
		if f.keep {
			c.cache.put(name, f.data)
		}
	}
	if c.fetches[name] == f {
		delete(c.fetches, name)
	}
	c.mu.Unlock()
	close(f.done)
	if !got.bad || err != nil {
		return
	}
	if of, wanted := c.repair.lists(name); wanted { // repair need not fetch it again; if this fails it does
		_ = c.mend(of, name, f.data.data)
	}
}

// mend puts a verified block into the own store, which lacked it.
func (c *Client) mend(of ids.Volume, name ids.BlockName, data []byte) error {
	if c.cfg.Local.Has(segment.Name(name)) {
		return nil
	}
	if err := c.write(of, name, data, c.packed(of)); err != nil {
		return err
	}
	c.count.repaired.Add(1)
	c.came(name, len(data))
	return nil
}

// found is the result of asking for a block.
type found struct {
	data    []byte
	payload erasure.Payload // zero unless data was decoded from shards
	bad     bool            // the own store has no good copy
}

// ask gets a block from a copy or from shards, into buf if it is local and fits. If the result is not in buf, an
// abandoned local read may still write there.
func (c *Client) ask(ctx context.Context, name ids.BlockName, buf *[ids.MaxBlock]byte) (found, error) {
	shards := gathering{}
	got, err := c.askOnce(ctx, name, buf, shards)
	if errs.Has(err, errs.IO) && len(shards) > 0 { // the block may have changed its form between two answers
		return c.askOnce(ctx, name, buf, shards)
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

// askOnce asks the nodes that may have a block in turn, including this one. It asks the next when one fails or is
// slow. Once a node has answered with a shard, it asks as many at a time as shards are lacking.
//
// Each hedge waits twice as long as the one before, and while an answer is due, only hedges go beyond the likely holders.
// The readers of a popular block would otherwise connect to every node of the cluster as soon as its holders are busy.
func (c *Client) askOnce(ctx context.Context, name ids.BlockName, buf *[ids.MaxBlock]byte, shards gathering) (got found, err error) {
	nodes := c.order(name)
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	results := make(chan getResult, len(nodes)+repeatedHolders)
	again := repeater{c: c, name: name, buf: buf, results: results}
	hedge := time.NewTimer(0) // the first at once
	defer hedge.Stop()
	var failures []error
	var into []byte // buf, once this node has turned out to hold a shard
	silent, delay, began := false, c.times.hedge, time.Now()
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
			own := r.node == c.cfg.Self
			got.bad = got.bad || own
			if r.err != nil {
				failures = append(failures, r.err)
				silent = silent || (!own || c.mayHave(name)) && !errs.Has(r.err, errs.NotFound) && !errs.Has(r.err, errs.Corrupt)
				if asked < len(nodes) && unanswered(r.err) {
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
				if got.data, got.payload, ok = c.decode(shards, name, s, into); !ok {
					continue
				}
				c.count.decoded.Add(1)
				if buf != nil && into == nil { // a holder's cache would take the space that stripes save
					c.toDiskCache(name, got.data)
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
			delay = min(2*delay, slowestHedge*c.times.hedge)
		}
		for ; more > 0 && asked < len(nodes); more-- {
			n := nodes[asked]
			if asked++; asked == likelyHolders+1 { // a busy holder may seem dead, and then comes last
				again.start(ctx, nodes[min(len(nodes), max(asked, 1+c.cfg.Placement().Widest())):]...)
			}
			if !c.tasks.goes(func() {
				data, shards, err := c.getFrom(ctx, n, name, buf)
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

// mayHave reports whether the local store has a piece of the block or cannot tell. A failed read is temporary then.
func (c *Client) mayHave(name ids.BlockName) bool {
	kinds, err := c.pieces(name)
	return len(kinds) > 0 || err != nil
}

// maxReading is how many reads the own disk has in hand when it is asked last: each may
// keep a thread for as long as it hangs.
const maxReading = 64

// order returns those who may have a block as they are to be asked: this node, unless its
// disk is behind, then the live ones, those first that keep it: others for each block, so that reads spread.
func (c *Client) order(name ids.BlockName) []ids.Node {
	all := c.cfg.Placement().Order(name)
	var live, dead []ids.Node
	switch behind := c.count.reading.Load() >= maxReading; {
	case c.cfg.Local == nil:
	case behind:
		dead = append(dead, c.cfg.Self)
	default:
		live = append(live, c.cfg.Self)
	}
	for _, n := range all {
		switch {
		case n == c.cfg.Self:
		case c.cfg.Alive(n):
			live = append(live, n)
		default:
			dead = append(dead, n)
		}
	}
	if c.cfg.Holders != nil {
		for _, n := range c.cfg.Holders() {
			if n != c.cfg.Self && !slices.Contains(all, n) && c.cfg.Alive(n) {
				live = append(live, n)
			}
		}
	}
	return append(live, dead...)
}

// getFrom asks one node, this one too (to buf, if it fits), and verifies what it has. Without buf, as
// for repair, it bypasses the disk cache.
func (c *Client) getFrom(ctx context.Context, n ids.Node, name ids.BlockName, buf *[ids.MaxBlock]byte) ([]byte, []erasure.Shard, error) {
	if n == c.cfg.Self {
		defer c.count.reading.Add(-1)
		c.count.reading.Add(1)
		data, err := c.local(name, buf)
		if err == nil {
			c.count.localReads.Add(1)
		} else if buf != nil {
			if data, ok := c.fromDiskCache(name, buf[:]); ok {
				return data, nil, nil
			}
		}
		if err != nil {
			if b, err := c.readShards(name); err != nil {
				return nil, nil, err
			} else if b != nil {
				shards, err := erasure.Parse(name, b)
				return nil, shards, err
			}
		}
		return data, nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, c.times.call)
	defer cancel()
	data, err := c.cfg.RPC.Call(ctx, n, MethodGet, nameMsg{Name: name}, nil, nil)
	if err != nil {
		return nil, nil, errs.Wrap(err, "get block from", n.String())
	}
	if erasure.IsShard(name, data) {
		if shards, err := erasure.Parse(name, data); err == nil {
			return nil, shards, nil
		}
	}
	if NameOf(c.cfg.Key, data) != name {
		c.count.badPeer.Add(1)
		c.log.Warn("a peer sent data that does not match the requested block", "peer", n, "block", short(name), "bytes", len(data))
		return nil, nil, errs.E(errs.Corrupt, "get block from", n.String(), "the data does not match the block's hash")
	}
	c.count.peerReads.Add(1)
	if buf != nil {
		c.toDiskCache(name, data)
	}
	return data, nil, nil
}
