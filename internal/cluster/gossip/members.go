package gossip

import (
	"bytes"
	"context"
	"log"
	"log/slog"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
)

const (
	// probeInterval is how often a node pings another, and how long the answer
	// may take, detours included. Two nodes idle cost each other four small casts
	// a second.
	probeInterval = 500 * time.Millisecond
	// IdleRate is how many messages a node sends in a second without news, in a cluster of any size: pings and answers.
	IdleRate = float64(2 * time.Second / probeInterval)
	// probeTimeout is when the detours are tried.
	probeTimeout = 250 * time.Millisecond
	// slowest is how many probe intervals a node waits for an answer once many of its own probes have failed. An
	// overloaded node thus suspects fewer peers, and sends less.
	slowest = 8
	// retransmits times the logarithm of the size is how often a node passes on news. A node that misses
	// a refutation declares a live peer dead.
	retransmits = 4
	// gossipInterval is how often news is passed on: three nodes know it after
	// one, a hundred after six or so. A tick without news does nothing but wake
	// this process, which is most of what an idle node costs.
	gossipInterval = 200 * time.Millisecond
	// pushPull is how often the whole state is exchanged with some node, for what
	// gossip has missed.
	pushPull = 15 * time.Second
	// seekInterval is how often one seed that is not alive is tried.
	seekInterval = time.Second
	// seekers is about how many nodes try a seed in that time. More would swamp it when it returns.
	seekers = 16
	// joinAtOnce is how many seeds Join tries at a time. One answer tells it of all nodes.
	joinAtOnce = 8
	// streamTimeout bounds an exchange of state.
	streamTimeout = 5 * time.Second
)

// Config is what Members needs; all but Meta must be set.
type Config struct {
	Self ids.Node
	Meta []byte // told to all others, at most memberlist.MetaMaxSize (512) bytes
	// Seeds lists whom to look for while they are not alive, this node left out, in a
	// slice of the caller's. It is asked about once a second.
	Seeds func() []ids.Node
	RPC   RPC
	Log   *slog.Logger
}

// Members is this node's opinion on the others.
type Members struct {
	cfg     Config
	trans   *transport
	queue   *memberlist.TransmitLimitedQueue // words on their way
	started chan struct{}                    // closed when list is set
	wake    chan struct{}                    // holds one: changed or news is not empty
	list    *memberlist.Memberlist           // set once, before started is closed

	deaths, returns, suspicions atomic.Uint64

	mu      sync.Mutex
	alive   map[ids.Node][]byte        // the nodes alive, this one included, and their Meta
	members int                        // the seeds and this node, when they were last listed
	gone    map[ids.Node]clock.Instant // those that were, and when they died
	changed map[ids.Node]struct{}
	words   map[topic]*word
	news    map[topic]struct{}
	seq     uint64
	onNode  []func(ids.Node, bool)
	onWord  map[byte][]func(ids.Node, []byte)
}

// New makes a Members that registers with cfg.RPC and waits for Run.
func New(cfg Config) (*Members, error) {
	if len(cfg.Meta) > memberlist.MetaMaxSize {
		return nil, errs.E(errs.TooLarge, "start membership", cfg.Self.String(), "%d bytes of metadata, limit %d", len(cfg.Meta), memberlist.MetaMaxSize)
	}
	m := &Members{
		cfg: cfg, trans: newTransport(cfg.RPC, cfg.Self),
		started: make(chan struct{}), wake: make(chan struct{}, 1),
		alive:   map[ids.Node][]byte{cfg.Self: cfg.Meta},
		gone:    make(map[ids.Node]clock.Instant),
		changed: make(map[ids.Node]struct{}), words: make(map[topic]*word), news: make(map[topic]struct{}),
		seq:    uint64(time.Now().UnixNano()), // beats those of an earlier life, mostly; if not, hear sees to it
		onWord: make(map[byte][]func(ids.Node, []byte)),
	}
	m.queue = &memberlist.TransmitLimitedQueue{RetransmitMult: retransmits, NumNodes: m.size}
	m.trans.listen()
	return m, nil
}

// Run takes part in the gossip until ctx ends. It says no farewell:
// others find out by themselves.
func (m *Members) Run(ctx context.Context) error {
	c := memberlist.DefaultLANConfig()
	c.Name = m.cfg.Self.String()
	c.Transport = m.trans
	c.ProbeInterval, c.ProbeTimeout = probeInterval, probeTimeout
	suspicionFor(1).apply(c)
	c.AwarenessMaxMultiplier = slowest
	c.DisableTcpPings = true // packets are no less reliable than streams here
	c.GossipInterval, c.RetransmitMult = gossipInterval, retransmits
	c.PushPullInterval, c.TCPTimeout = pushPull, streamTimeout
	c.UDPBufferSize = packetSize
	c.EnableCompression = false
	c.Delegate, c.Events, c.Alive = delegate{m}, events{m, c}, events{m, c}
	c.Logger = log.New(logWriter{m}, "", 0)
	list, err := memberlist.Create(c)
	if err != nil {
		m.trans.Shutdown()
		return errs.Wrap(err, "start membership", m.cfg.Self.String())
	}
	m.list = list
	close(m.started)

	var wg sync.WaitGroup
	wg.Go(func() { m.tell(ctx) })
	wg.Go(func() { m.seek(ctx) })
	<-ctx.Done()
	err = list.Shutdown()
	wg.Wait()
	return errs.Wrap(err, "stop membership", m.cfg.Self.String())
}

// Join exchanges state with the seeds that are not alive, several at once, and returns when
// one has answered, with class Unavailable if none does. Without it they are tried one
// after another.
func (m *Members) Join(ctx context.Context) error {
	select {
	case <-m.started:
	case <-ctx.Done():
		return errs.E(errs.Interrupted, "join gossip", m.cfg.Self.String(), "%w", context.Cause(ctx))
	}
	others := m.away()
	if len(others) == 0 {
		return nil
	}
	results := make(chan error, len(others))
	try := func(n ids.Node) { results <- m.meet(n) } // ends within streamTimeout or so
	rand.Shuffle(len(others), func(i, j int) { others[i], others[j] = others[j], others[i] })
	for _, n := range others[:min(len(others), joinAtOnce)] {
		go try(n)
	}
	var last error
	for i := range others {
		select {
		case last = <-results:
			if last == nil {
				return nil
			}
			if next := i + joinAtOnce; next < len(others) {
				go try(others[next])
			}
		case <-ctx.Done():
			return errs.E(errs.Interrupted, "join gossip", m.cfg.Self.String(), "%w", context.Cause(ctx))
		}
	}
	return errs.E(errs.Unavailable, "join gossip", m.cfg.Self.String(), "none of %d nodes answers: %w", len(others), last)
}

// Meet exchanges state with one node that was found, without waiting for its turn. It
// takes streamTimeout or so at most; class Unavailable if gossip has not begun.
func (m *Members) Meet(n ids.Node) error {
	select {
	case <-m.started:
		return m.meet(n)
	default:
		return errs.E(errs.Unavailable, "join gossip", m.cfg.Self.String(), "gossip has not started")
	}
}

// meet exchanges state with one node.
func (m *Members) meet(n ids.Node) error {
	_, err := m.list.Join([]string{n.String() + "/" + hostPort(n)})
	return err
}

// away lists the seeds that are not alive.
func (m *Members) away() []ids.Node {
	seeds := m.cfg.Seeds()
	m.mu.Lock()
	m.members = len(seeds) + 1
	m.mu.Unlock()
	return slices.DeleteFunc(seeds, m.IsAlive)
}

// seek tries the seeds that are not alive, one at a time.
func (m *Members) seek(ctx context.Context) {
	t := time.NewTicker(seekInterval)
	defer t.Stop()
	for i := rand.IntN(1 << 16); ; i++ {
		select {
		case <-ctx.Done():
			return
		case <-t.C:
		}
		away := m.away()
		if rand.IntN(m.size()) >= seekers*len(away) {
			continue
		}
		n := away[i%len(away)]
		if err := m.meet(n); err != nil {
			m.cfg.Log.Debug("seed does not answer", "node", n, "err", err)
		}
	}
}

// Alive returns the nodes believed alive in order, this one included.
func (m *Members) Alive() []ids.Node {
	m.mu.Lock()
	defer m.mu.Unlock()
	ns := make([]ids.Node, 0, len(m.alive))
	for n := range m.alive {
		ns = append(ns, n)
	}
	slices.Sort(ns)
	return ns
}

// size returns the number of live nodes.
func (m *Members) size() int {
	m.mu.Lock()
	defer m.mu.Unlock()
	return len(m.alive)
}

// IsAlive reports whether n is believed alive.
func (m *Members) IsAlive(n ids.Node) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	_, ok := m.alive[n]
	return ok
}

// Unanswered reports whether this node's pings have been failing, so that the others may take it for dead.
func (m *Members) Unanswered() bool {
	select {
	case <-m.started:
		return m.list.GetHealthScore() > 0 || m.size() == 1
	default:
		return false
	}
}

// Meta returns what n told about itself, nil if it is not alive. Not to be
// changed.
func (m *Members) Meta(n ids.Node) []byte {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.alive[n]
}

// OnChange makes f be told when another node comes alive or dies. To be called
// before Run.
func (m *Members) OnChange(f func(n ids.Node, alive bool)) {
	m.mu.Lock()
	m.onNode = append(m.onNode, f)
	m.mu.Unlock()
}

func (m *Members) stir() {
	select {
	case m.wake <- struct{}{}:
	default:
	}
}

// tell runs the callbacks.
func (m *Members) tell(ctx context.Context) {
	told := map[ids.Node]bool{}
	for {
		select {
		case <-ctx.Done():
			return
		case <-m.wake:
		}
		type change struct {
			n     ids.Node
			alive bool
		}
		var changes []change
		var words []*word
		m.mu.Lock()
		for n := range m.changed {
			if _, up := m.alive[n]; up != told[n] {
				changes = append(changes, change{n, up})
			}
		}
		for t := range m.news {
			words = append(words, m.words[t])
		}
		clear(m.changed)
		clear(m.news)
		onNode, onWord := m.onNode, m.onWord
		m.mu.Unlock()
		for _, c := range changes {
			if told[c.n] = c.alive; !c.alive {
				delete(told, c.n)
			}
			m.cfg.Log.Info("membership changed", "node", c.n, "alive", c.alive)
			for _, f := range onNode {
				f(c.n, c.alive)
			}
		}
		for _, w := range words {
			if w == nil {
				continue // its node died and was forgotten
			}
			for _, f := range onWord[w.Kind] {
				f(w.Node, w.Payload)
			}
		}
	}
}

// events is what memberlist tells about nodes, its locks held.
type events struct {
	m    *Members
	conf *memberlist.Config
}

// NotifyAlive refuses members whose name and address are not a node's.
func (e events) NotifyAlive(n *memberlist.Node) error {
	id, err := ids.ParseNode(n.Name)
	if err != nil {
		return err
	}
	if at, ok := nodeOfIP(n.Addr); !ok || at != id || n.Port != port {
		return errs.E(errs.Invalid, "accept member", n.Name, "address %v does not match the node name", n.Addr)
	}
	return nil
}

func (e events) NotifyJoin(n *memberlist.Node)   { e.set(n, true) }
func (e events) NotifyUpdate(n *memberlist.Node) { e.set(n, true) }
func (e events) NotifyLeave(n *memberlist.Node)  { e.set(n, false) }

func (e events) set(n *memberlist.Node, alive bool) {
	id, err := ids.ParseNode(n.Name)
	if err != nil || id == e.m.cfg.Self {
		return // NotifyAlive lets no other name in
	}
	e.m.mu.Lock()
	_, was := e.m.alive[id]
	switch {
	case alive:
		e.m.alive[id] = bytes.Clone(n.Meta)
		delete(e.m.gone, id)
	case was:
		delete(e.m.alive, id)
		e.m.gone[id] = clock.Now()
		e.m.deaths.Add(1)
	}
	if alive && !was {
		e.m.returns.Add(1)
	}
	e.m.changed[id] = struct{}{}
	suspicionFor(max(len(e.m.alive), e.m.members)).apply(e.conf) // memberlist reads these fields only under the lock that it holds now
	e.m.mu.Unlock()
	e.m.stir()
}

// logWriter takes memberlist's lines. What matters of them is logged by tell.
type logWriter struct{ m *Members }

// suspects begins the line of a ping that was not answered. There is no other
// word of it to be had than this one; only a count depends on it.
var suspects = []byte("memberlist: Suspect ")

func (w logWriter) Write(b []byte) (int, error) {
	if bytes.Contains(b, suspects) {
		w.m.suspicions.Add(1)
	}
	w.m.cfg.Log.Debug("gossip", "text", string(bytes.TrimSpace(b)))
	return len(b), nil
}
