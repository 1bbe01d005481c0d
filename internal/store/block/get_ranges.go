package block

import (
	"context"
	"slices"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/store/blockrange"
)

// maxWholeGets bounds the blocks that one read of ranges gets at a time.
const maxWholeGets = 8

// rangeReader reads parts of blocks from this node or a likely holder. It leaves all other cases to the reader of
// whole blocks, which searches every node, decodes shards and explains a failure.
type rangeReader struct {
	*env
	blocks *reader

	localRangeBytes, peerRangeBytes atomic.Uint64 // read, by source
}

// ReadRanges implements blockrange.Reader. It asks each node for several ranges at once, and all nodes concurrently.
func (rr *rangeReader) ReadRanges(ctx context.Context, ranges []blockrange.Range) (failed int, err error) {
	rr.blocks.activity.record()
	q := rangeQuery{rr: rr, ranges: ranges, states: make([]rangeState, len(ranges))}
	for i := range ranges {
		r := &ranges[i]
		if h := rr.blocks.cache.get(r.Name); h != nil {
			rr.blocks.cacheHits.Add(1)
			err := r.Fill(h.Data)
			if h.Release(); err != nil {
				return i, err
			}
			q.states[i].done = true
			continue
		}
		q.open++
		if r.Most(ids.MaxBlock) || uint64(r.From)+uint64(len(r.Dst)) > ids.MaxBlock {
			q.giveUp(i)
		}
	}
	if q.open > 0 && !q.run(ctx) {
		i := slices.IndexFunc(q.states, func(s rangeState) bool { return !s.done })
		return i, gaveUp(ctx, "read block", ranges[i].Name)
	}
	return rr.getWhole(ctx, ranges, q.whole)
}

// getWhole fills some of the ranges from whole blocks, and gets each block once.
func (rr *rangeReader) getWhole(ctx context.Context, ranges []blockrange.Range, which []int) (failed int, err error) {
	if len(which) == 0 {
		return 0, nil
	}
	byName := map[ids.BlockName][]int{}
	for _, i := range which {
		byName[ranges[i].Name] = append(byName[ranges[i].Name], i)
	}
	g, ctx := errgroup.WithContext(ctx)
	g.SetLimit(maxWholeGets)
	for name, parts := range byName {
		g.Go(func() error {
			data, done, err := rr.blocks.Borrow(ctx, name, false)
			if err != nil {
				return rangeFailure{err, parts[0]}
			}
			defer done()
			for _, i := range parts {
				if err := ranges[i].Fill(data); err != nil {
					return rangeFailure{err, i}
				}
			}
			return nil
		})
	}
	f, _ := g.Wait().(rangeFailure)
	return f.index, f.error
}

// rangeFailure is the error of one range.
type rangeFailure struct {
	error
	index int
}

// rangeQuery is one call of ReadRanges. Only the caller's goroutine uses it, and writes to the ranges: a read from a
// disk that hangs may end much later.
type rangeQuery struct {
	rr      *rangeReader
	ranges  []blockrange.Range
	states  []rangeState
	open    int           // ranges that are not done
	whole   []int         // ranges that are left to getWhole
	batches []*rangeBatch // not yet started
	answers chan *rangeBatch
}

type rangeState struct {
	done      bool // filled, or left to getWhole
	askedSelf bool
	listed    bool       // peers has been computed
	peers     []ids.Node // still to be asked
	due       int        // answers
}

// rangeBatch is one request to one node.
type rangeBatch struct {
	node    ids.Node
	indexes []int
	spans   []span
	bytes   int

	answer []byte             // verified; nil if the request failed
	buf    *blockrange.Buffer // holds the answer of this node
}

// run asks nodes until each range is done, and returns false if ctx ends first. Like a get, it asks the next node when
// one fails or is slow, and withdraws the requests that are still open at the end: they would keep a slow node's lane
// from its puts.
func (q *rangeQuery) run(ctx context.Context) bool {
	calls, cancel := context.WithCancel(q.rr.blocks.tasks.ctx)
	defer cancel()
	q.answers = make(chan *rangeBatch, q.open*likelyHolders)
	q.askAll()
	delay, began := q.rr.times.hedge, time.Now()
	hedge := time.NewTimer(delay)
	defer hedge.Stop()
	for q.open > 0 {
		q.startBatches(calls)
		select {
		case b := <-q.answers:
			q.receive(b)
		case <-hedge.C:
			if time.Since(began) < q.rr.times.call {
				q.askAll()
				delay *= 2
				hedge.Reset(delay)
				continue
			}
			for i := range q.states {
				if !q.states[i].done {
					q.giveUp(i)
				}
			}
		case <-ctx.Done():
			return false
		}
	}
	return true
}

func (q *rangeQuery) giveUp(i int) {
	q.states[i].done, q.open, q.whole = true, q.open-1, append(q.whole, i)
}

func (q *rangeQuery) askAll() {
	for i := range q.states {
		if !q.states[i].done {
			q.askNext(i)
		}
	}
}

// askNext adds a range to a batch for its next node.
func (q *rangeQuery) askNext(i int) {
	r, s, cfg := &q.ranges[i], &q.states[i], &q.rr.cfg
	if !s.askedSelf && !s.listed && cfg.Local != nil && q.rr.blocks.reading.Load() < maxReading {
		s.askedSelf = true
		q.add(cfg.Self, i)
		return
	}
	if !s.listed {
		if r.Expected >= blockrange.LongExtent || cfg.DiskCache != nil && cfg.DiskCache.WantsWhole(r) {
			q.giveUp(i)
			return
		}
		s.peers = slices.DeleteFunc(q.rr.blocks.order(r.Name), func(n ids.Node) bool { return n == cfg.Self && s.askedSelf || !q.rr.alive(n) })
		s.peers, s.listed = s.peers[:min(len(s.peers), likelyHolders-1)], true
	}
	switch {
	case len(s.peers) > 0:
		q.add(s.peers[0], i)
		s.peers = s.peers[1:]
	case s.due == 0:
		q.giveUp(i)
	}
}

func (q *rangeQuery) add(n ids.Node, i int) {
	r := &q.ranges[i]
	k := slices.IndexFunc(q.batches, func(b *rangeBatch) bool {
		return b.node == n && len(b.spans) < maxBatchRanges && b.bytes+len(r.Dst) <= maxBatchBytes
	})
	if k < 0 {
		k, q.batches = len(q.batches), append(q.batches, &rangeBatch{node: n})
	}
	b := q.batches[k]
	b.indexes, b.spans, b.bytes = append(b.indexes, i), append(b.spans, span{r.Name, r.From, uint32(len(r.Dst))}), b.bytes+len(r.Dst)
	q.states[i].due++
}

func (q *rangeQuery) startBatches(ctx context.Context) {
	rr, answers := q.rr, q.answers
	for _, b := range q.batches {
		if !rr.blocks.tasks.start(func() { rr.request(ctx, b); answers <- b }) {
			answers <- b // getWhole says that the node is stopping
		}
	}
	q.batches = q.batches[:0]
}

// receive fills the ranges that a node has served, and asks for the others elsewhere.
func (q *rangeQuery) receive(b *rangeBatch) {
	rest := b.answer
	for k, i := range b.indexes {
		var a rangeAnswer
		if b.answer != nil {
			a, rest = nextAnswer(rest, b.spans[k])
		}
		r, s := &q.ranges[i], &q.states[i]
		switch s.due--; {
		case s.done:
		case a != nil && a.served():
			copy(r.Dst, a.data())
			s.done, q.open = true, q.open-1
			if cache := q.rr.cfg.DiskCache; cache != nil && b.node != q.rr.cfg.Self {
				cache.RecordRange(r, int(a.size()))
			}
		case a != nil && a.size() == sizeWhole:
			q.giveUp(i)
		default:
			q.askNext(i)
		}
	}
	if b.buf != nil {
		b.buf.Release()
	}
}

// request gets a batch's answer.
func (rr *rangeReader) request(ctx context.Context, b *rangeBatch) {
	if b.node == rr.cfg.Self {
		rr.readLocal(b)
	} else {
		b.answer, _ = rr.readPeer(ctx, b.node, b.spans) // another node is asked, and getWhole reports why none answers
	}
}

// readLocal answers a batch from the local store or the disk cache.
func (rr *rangeReader) readLocal(b *rangeBatch) {
	rr.blocks.reading.Add(1)
	defer rr.blocks.reading.Add(-1)
	b.buf = blockrange.NewBuffer(answerSize(b.spans))
	b.answer = b.buf.Bytes
	rest := b.answer
	for _, s := range b.spans {
		var a rangeAnswer
		a, rest = nextAnswer(rest, s)
		r := blockrange.Range{Name: s.name, From: s.from, Dst: a.data()}
		if a.setSize(rr.blocks.local.readRange(&r)); a.served() {
			rr.localRangeBytes.Add(uint64(s.n))
		} else if rr.cfg.DiskCache != nil && rr.cfg.DiskCache.ReadRange(&r) {
			a.setSize(ids.MaxBlock) // only a peer's size is used
		}
	}
}

// readPeer returns a peer's answer, in which the ranges that fail their checksum are absent.
func (rr *rangeReader) readPeer(ctx context.Context, n ids.Node, spans []span) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, rr.times.call)
	defer cancel()
	answer, err := rr.cfg.RPC.Call(ctx, n, MethodRead, nil, encodeSpans(spans), nil)
	if err != nil {
		return nil, err
	}
	if want := answerSize(spans); len(answer) != want {
		rr.blocks.badPeer.Add(1)
		return nil, errs.E(errs.Corrupt, "read blocks from", n.String(), "the answer has %d bytes, want %d", len(answer), want)
	}
	rest := answer
	for _, s := range spans {
		var a rangeAnswer
		switch a, rest = nextAnswer(rest, s); {
		case !a.served():
		case a.size() > ids.MaxBlock || a.sum() != blockrange.Sum(s.name, int(s.from), a.data()):
			rr.blocks.badPeer.Add(1)
			rr.log.Warn("a peer sent data that does not match the requested range", "peer", n, "block", short(s.name), "offset", s.from, "bytes", s.n)
			a.setSize(sizeAbsent)
		default:
			rr.peerRangeBytes.Add(uint64(s.n))
		}
	}
	return answer, nil
}
