package load

import (
	"bytes"
	"context"
	"log/slog"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/notify"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/sched/policy"
)

// MethodExchange trades samples with a relay: request -> reply.
const MethodExchange = "load.exchange"

const (
	// fanOut is how many nodes call one relay. Two levels serve a thousand nodes.
	fanOut = 32
	// lazyEvery is how often a node of a large cluster fetches the loads while it places no jobs. They never get stale.
	lazyEvery = 2 * time.Second
	// neededFor is how long after a placement it fetches them with every sample.
	neededFor = time.Minute
	// exchangeLimit bounds one call, so that a node changes its relay before its loads get stale.
	exchangeLimit = time.Second
	// shunFor is how long a relay that has failed is passed over.
	shunFor = 5 * time.Second
	// lateAfter is the time after which a sample, or a call to the root, is overdue.
	lateAfter = 3 * Every
	// maxSample bounds an encoded load, in bytes.
	maxSample = 8 << 10
	// maxBatch bounds the samples of one message, in bytes. The rest follows in the next.
	maxBatch = 1 << 20
)

// RPC is what an Exchange uses of the node's endpoint.
type RPC interface {
	Handle(method string, h func(ctx context.Context, from ids.Node, req, data []byte) (any, []byte, error))
	Call(ctx context.Context, to ids.Node, method string, req any, data []byte, resp any) ([]byte, error)
}

// ExchangeConfig holds the dependencies of an Exchange. Its functions must be quick.
type ExchangeConfig struct {
	Self  ids.Node
	RPC   RPC
	Table *Table
	Log   *slog.Logger
	// Relays lists the live nodes that run jobs, in order.
	Relays func() []ids.Node
	// Trusted reports whether a node may report loads, and Gone whether it has left the cluster.
	Trusted, Gone func(ids.Node) bool
	// Leads reports whether this node schedules the queue.
	Leads func() bool
	// Now replaces clock.Now in a simulation.
	Now func() clock.Instant
}

// Exchange keeps a Table current. The nodes form a tree, and each trades with its parent the samples that have changed.
type Exchange struct {
	cfg   ExchangeConfig
	epoch uint64 // identifies this process, whose versions start at 0
	wake  notify.Signal

	// Only Run uses these.
	parents map[ids.Node]*parent
	pulled  clock.Instant

	mu      sync.Mutex // guards what follows; precedes Table.mu
	samples map[ids.Node]*held
	version uint64 // counts the changes of samples
	seq     uint64 // of this node's last sample
	size    int    // the number of relays
	sampled clock.Instant
	told    clock.Instant // when this node's sample last changed
	called  clock.Instant // when a child last called
	needed  clock.Instant
}

// sample is a node's load on its way.
type sample struct {
	Node    ids.Node `cbor:"1,keyasint"`
	Seq     uint64   `cbor:"2,keyasint"`           // the greater replaces the other
	Load    []byte   `cbor:"3,keyasint"`           // policy.Load
	Stalled bool     `cbor:"4,keyasint,omitempty"` // the node cannot take samples, so this one must grow stale
}

type held struct {
	sample
	load    policy.Load
	version uint64
	from    ids.Node
}

// parent is how far this node and a relay have got.
type parent struct {
	epoch   uint64
	got     uint64        // the relay's version
	sent    uint64        // this node's
	shunned clock.Instant // until when
}

type request struct {
	Epoch   uint64   `cbor:"1,keyasint,omitempty"`
	After   uint64   `cbor:"2,keyasint,omitempty"` // counts only if Epoch is the relay's
	Pull    bool     `cbor:"3,keyasint,omitempty"`
	Samples []sample `cbor:"4,keyasint,omitempty"`
}

type reply struct {
	Epoch   uint64   `cbor:"1,keyasint"`
	Version uint64   `cbor:"2,keyasint,omitempty"`
	Samples []sample `cbor:"3,keyasint,omitempty"`
}

// NewExchange creates the Exchange and registers its handler.
func NewExchange(cfg ExchangeConfig) *Exchange {
	if cfg.Now == nil {
		cfg.Now = clock.Now
	}
	x := &Exchange{cfg: cfg, epoch: rand.Uint64() | 1, wake: notify.NewSignal(), parents: map[ids.Node]*parent{}, samples: map[ids.Node]*held{},
		seq: uint64(time.Now().UnixNano())} // usually beats the previous process; if not, merge raises it
	cfg.RPC.Handle(MethodExchange, x.serve)
	return x
}

// Publish records this node's load. The others learn of a large change at once, and of a small one later.
func (x *Exchange) Publish(l policy.Load) {
	defer x.wake.Notify()
	now, encoded := x.cfg.Now(), wire.MustMarshal(l)
	x.mu.Lock()
	defer x.mu.Unlock()
	x.cfg.Table.Put(now, l)
	x.sampled = now
	due := now.Sub(x.told) >= TellEvery*time.Duration(1+x.size/fanOut)-Every/2 // so that a node receives about fanOut a second
	if old := x.samples[x.cfg.Self]; old == nil || old.Stalled || Changed(old.load, l) || due && !bytes.Equal(old.Load, encoded) {
		x.told = now
		x.tell(held{sample: sample{Node: x.cfg.Self, Load: encoded}, load: l})
	}
}

// tell replaces this node's sample. The caller holds mu.
func (x *Exchange) tell(h held) {
	x.seq++
	x.version++
	h.Seq, h.version = x.seq, x.version
	x.samples[x.cfg.Self] = &h
}

// Need says that this node is placing jobs, and so wants every change without delay.
func (x *Exchange) Need() {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.needed = x.cfg.Now()
}

// Run exchanges samples until ctx ends.
func (x *Exchange) Run(ctx context.Context) error {
	const fallback = Every * 3 / 2 // for a node that takes no samples
	t := time.NewTimer(fallback)
	defer t.Stop()
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-x.wake:
		case <-t.C:
		}
		t.Reset(fallback)
		x.Round(ctx)
	}
}

func within(now, at clock.Instant, d time.Duration) bool { return at != 0 && now.Sub(at) < d }

// Round trades samples once. Run calls it after each Publish; a simulation does so instead of Run.
func (x *Exchange) Round(ctx context.Context) {
	relays, leads, now := x.cfg.Relays(), x.cfg.Leads(), x.cfg.Now()
	x.mu.Lock()
	x.size = len(relays)
	if own := x.samples[x.cfg.Self]; own != nil && !own.Stalled && !within(now, x.sampled, lateAfter) {
		stalled := *own
		stalled.Stalled = true
		x.tell(stalled)
	}
	called := within(now, x.called, lateAfter)
	eager := len(relays) <= fanOut || leads || within(now, x.called, lazyEvery+lateAfter) || within(now, x.needed, neededFor)
	x.mu.Unlock()
	if called && len(relays) > 0 && relays[0] == x.cfg.Self { // a root that nobody reaches calls out like the others
		x.confirm(relays)
		return
	}
	pull := eager || !within(now, x.pulled, lazyEvery-Every/2)
	to := x.choose(relays, now)
	if to == 0 {
		return
	}
	if err := x.trade(ctx, to, pull); err != nil {
		x.cfg.Log.Debug("cannot exchange loads", "relay", to, "err", err)
		x.parents[to].shunned = x.cfg.Now().Add(shunFor)
		x.wake.Notify()
	} else if pull {
		x.pulled = now
		x.confirm(relays)
	}
}

// choose returns the relay to call, or 0. The first relay is the root, and the next fanOut serve all later nodes. Any
// other will do if that one fails: a cycle loses nothing, because the newer sample always wins.
func (x *Exchange) choose(relays []ids.Node, now clock.Instant) ids.Node {
	first := 0
	if at, _ := slices.BinarySearch(relays, x.cfg.Self); at > fanOut {
		first = 1 + int(x.cfg.Self%fanOut)
	}
	for _, n := range slices.Concat(relays[first:], relays[:first]) {
		if x.parents[n] == nil && n != x.cfg.Self {
			x.parents[n] = &parent{}
		}
		if n != x.cfg.Self && now >= x.parents[n].shunned {
			return n
		}
	}
	for _, p := range x.parents { // all have failed, so the fault was probably this node's
		p.shunned = 0
	}
	return 0
}

// trade sends a relay what it lacks. With pull, it also fetches what this node lacks.
func (x *Exchange) trade(ctx context.Context, to ids.Node, pull bool) error {
	p := x.parents[to]
	q := request{Epoch: p.epoch, After: p.got, Pull: pull}
	var upTo uint64
	if q.Samples, upTo = x.since(p.sent, to); len(q.Samples) == 0 && !pull {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, exchangeLimit)
	defer cancel()
	var r reply
	if _, err := x.cfg.RPC.Call(ctx, to, MethodExchange, q, nil, &r); err != nil {
		return err
	}
	if p.epoch != r.Epoch && p.sent != 0 { // it has restarted, and lacks the earlier samples too
		upTo = 0
		x.wake.Notify()
	}
	if p.epoch != r.Epoch || pull {
		p.got = r.Version
	}
	p.epoch, p.sent = r.Epoch, upTo
	x.merge(to, r.Samples)
	return nil
}

func (x *Exchange) serve(_ context.Context, from ids.Node, req, _ []byte) (any, []byte, error) {
	var q request
	if err := wire.Unmarshal(req, &q); err != nil {
		return nil, nil, err
	}
	if !x.cfg.Trusted(x.cfg.Self) {
		return nil, nil, errs.E(errs.NotSupported, "", "", "this node relays no loads")
	}
	x.merge(from, q.Samples)
	if x.cfg.Trusted(from) { // a witness brings no samples, so its calls confirm none
		x.mu.Lock()
		x.called = x.cfg.Now()
		x.mu.Unlock()
	}
	r := reply{Epoch: x.epoch}
	if q.Epoch != x.epoch {
		q.After = 0
	}
	if q.Pull {
		r.Samples, r.Version = x.since(q.After, from)
	}
	return r, nil, nil
}

// since returns the samples that a peer lacks if it has those up to a version, and the version that it then has.
func (x *Exchange) since(version uint64, peer ids.Node) (out []sample, upTo uint64) {
	x.mu.Lock()
	defer x.mu.Unlock()
	if version == x.version {
		return nil, version
	}
	var changed []*held
	for _, h := range x.samples {
		if h.version > version && (h.from != peer || version == 0) { // at 0, it may have lost what it once sent
			changed = append(changed, h)
		}
	}
	slices.SortFunc(changed, func(a, b *held) int { return int(a.version - b.version) })
	size := 0
	for _, h := range changed {
		if size += len(h.Load); size > maxBatch {
			return out, h.version - 1
		}
		out = append(out, h.sample)
	}
	return out, x.version
}

// merge keeps the samples that are newer than those at hand.
func (x *Exchange) merge(from ids.Node, samples []sample) {
	if !x.cfg.Trusted(from) {
		return
	}
	x.mu.Lock()
	defer x.mu.Unlock()
	for _, s := range samples {
		old, h := x.samples[s.Node], &held{sample: s, from: from}
		switch {
		case old != nil && old.Seq >= s.Seq, x.cfg.Gone(s.Node):
		case s.Node == x.cfg.Self: // from before a restart
			if x.seq = max(x.seq, s.Seq); old != nil {
				x.tell(*old)
			}
		case len(s.Load) > maxSample || wire.Unmarshal(s.Load, &h.load) != nil || h.load.Node != s.Node:
			x.cfg.Log.Warn("malformed load report", "from", from.String())
		default:
			x.version++
			h.version, x.samples[s.Node] = x.version, h
		}
	}
}

// confirm puts the live nodes' samples into the table as current: had they changed, this node would know.
func (x *Exchange) confirm(relays []ids.Node) {
	at := x.cfg.Now().Add(-Every / 2) // the average age of a node's last sample
	x.mu.Lock()
	defer x.mu.Unlock()
	if len(x.samples) > len(relays) {
		maps.DeleteFunc(x.samples, func(n ids.Node, _ *held) bool { return x.cfg.Gone(n) })
	}
	for _, n := range relays {
		if h := x.samples[n]; h != nil && !h.Stalled && n != x.cfg.Self {
			x.cfg.Table.Put(at, h.load)
		}
	}
}
