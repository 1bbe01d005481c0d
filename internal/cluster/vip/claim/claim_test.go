package claim

import (
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
)

// world simulates three nodes, their kernels and the cluster state. Each node follows the loop of package vip.
type world struct {
	t       *testing.T
	seed    uint64
	rng     *rand.Rand
	now     clock.Instant
	events  []event // by time
	history []Record
	nodes   []*node

	maxDelay   time.Duration // of a message
	leaderless clock.Instant // until then no request succeeds
}

type event struct {
	at clock.Instant
	do func()
}

type node struct {
	*world
	id      ids.Node
	rules   *Candidate // a new one for each run
	rate    float64    // of its clock
	replica int        // how much of the history it has applied

	expires, gone clock.Instant // the address's lifetime ends, and the kernel removes it
	stopped, cut  clock.Instant // until when
	deaf          bool          // its probes fail

	respected clock.Instant // until when the others wait for its restart
}

func newWorld(t *testing.T, seed uint64) *world {
	w := &world{t: t, seed: seed, rng: rand.New(rand.NewPCG(seed, 0)), now: clock.Instant(time.Hour), history: []Record{{}}, maxDelay: 5 * time.Millisecond}
	for id := range ids.Node(3) {
		n := &node{world: w, id: id + 1, rate: 0.99 + 0.02*w.rng.Float64()}
		w.nodes = append(w.nodes, n)
		n.start()
	}
	w.run(2 * time.Second)
	return w
}

func (w *world) upTo(d time.Duration) time.Duration { return time.Duration(w.rng.Int64N(int64(d))) }

func (w *world) after(d time.Duration, do func()) {
	at := w.now.Add(max(d, 0))
	i, _ := slices.BinarySearchFunc(w.events, at+1, func(e event, at clock.Instant) int { return int(e.at - at) })
	w.events = slices.Insert(w.events, i, event{at, do})
}

func (w *world) run(d time.Duration) {
	end := w.now.Add(d)
	for len(w.events) > 0 && w.events[0].at < end {
		e := w.events[0]
		w.now, w.events = e.at, w.events[1:]
		e.do()
	}
	w.now = end
}

func (w *world) holder() *node {
	for _, n := range w.nodes {
		if w.now < n.gone {
			return n
		}
	}
	return nil
}

func (w *world) record() Record { return w.history[len(w.history)-1] }

// swap is the cluster state's conditional write. It returns the new version, or 0.
func (w *world) swap(version uint64, r Record) uint64 {
	if w.record().Version != version {
		return 0
	}
	if r.Holder != 0 {
		r.Version = uint64(len(w.history))
	}
	w.history = append(w.history, r)
	return r.Version
}

func (n *node) clock() clock.Instant { return clock.Instant(float64(n.now) * n.rate) }

// later continues the current run after d, or when the daemon is no longer stopped.
func (n *node) later(d time.Duration, do func()) {
	run := n.rules
	n.after(d, func() {
		switch {
		case n.rules != run:
		case n.now < n.stopped:
			n.later(n.stopped.Sub(n.now), do)
		default:
			do()
		}
	})
}

// ask sends a request to the majority. A request that fails may still be applied, much later.
func (n *node) ask(apply func(), done func(ok bool)) {
	there, back := n.upTo(n.maxDelay), n.upTo(n.maxDelay)
	ok := n.now >= n.cut && n.now >= n.leaderless
	if !ok {
		there, back = n.upTo(10*time.Second), Period
	}
	n.after(there, func() {
		if ok || n.now >= n.cut && n.now >= n.leaderless {
			apply()
		}
	})
	if ok {
		back += there
	}
	n.later(back, func() { done(ok) })
}

func (n *node) start() {
	n.rules = New(n.id)
	n.later(n.upTo(Period), n.step)
}

func (n *node) step() {
	sent := n.clock()
	next := func() {
		n.apply()
		n.later(n.rules.Due(sent).Sub(n.clock())+time.Millisecond, n.step)
	}
	act := func() {
		r := n.history[n.replica]
		switch n.rules.Respect(n.rules.Read(r, sent, n.clock()), func(id ids.Node) bool { return n.now < n.nodes[id-1].respected }) {
		case Wait:
			next()
		case Take:
			version, sent := uint64(0), n.clock()
			n.ask(func() { version = n.swap(r.Version, Record{Holder: n.id}) }, func(ok bool) {
				if ok && version != 0 {
					n.rules.Took(version, sent)
				}
				next()
			})
		case Probe:
			h := n.nodes[r.Holder-1]
			held := !n.deaf && n.now < h.expires && n.now >= max(n.cut, h.cut, h.stopped)
			if n.rules.Probed(held, n.clock()) == Wait {
				next()
				return
			}
			n.ask(func() { n.swap(r.Version, Record{Holder: r.Holder, Challenged: true}) }, func(bool) { next() })
		}
	}
	if !n.rules.NeedsMajority() {
		if n.now >= n.cut && n.upTo(time.Second) > n.maxDelay { // else the replica lags
			n.replica = len(n.history) - 1
		}
		act()
		return
	}
	n.ask(func() { n.replica = len(n.history) - 1 }, func(ok bool) {
		if ok {
			act()
		} else {
			n.rules.NoMajority()
			next()
		}
	})
}

// apply gives the kernel the lifetime that the rules allow, and checks the invariant.
func (n *node) apply() {
	lifetime := time.Duration(float64(n.rules.Lifetime(n.clock())) / n.rate)
	if lifetime == 0 || n.now.Add(lifetime) <= n.expires {
		return
	}
	n.expires = n.now.Add(lifetime)
	n.gone = n.expires.Add(time.Second + n.upTo(50*time.Millisecond))
	for _, other := range n.nodes {
		if other != n && n.now < other.gone {
			n.t.Fatalf("seed %d: %v has the address while %v has it for another %v", n.seed, n.id, other.id, other.gone.Sub(n.now))
		}
	}
}

// release removes the address, requests the record's deletion and starts another run.
func (n *node) release() {
	n.expires, n.gone = 0, 0
	if r := n.history[n.replica]; r.Holder == n.id {
		n.ask(func() { n.swap(r.Version, Record{}) }, func(bool) {})
	}
	n.start()
}

// grace and graceWait are those of package restarts.
const grace, graceWait = 30 * time.Second, 35 * time.Second

// announce records a restart, and extends the address if that succeeds.
func (n *node) announce() {
	requested := n.clock()
	n.ask(func() { n.respected = n.now.Add(graceWait) }, func(ok bool) {
		if ok {
			n.rules.Extend(n.clock(), requested.Add(grace))
		}
	})
}

func TestPlannedRestartKeepsTheAddress(t *testing.T) {
	for seed := range uint64(50) {
		w := newWorld(t, seed)
		h := w.holder()
		h.announce()
		w.run(time.Second)
		h.stopped = w.now.Add(25 * time.Second)
		h.start()
		for range 400 {
			if w.run(100 * time.Millisecond); w.now >= h.expires || w.record().Holder != h.id {
				t.Fatalf("seed %d: the address has expired or moved: %v", seed, w.history)
			}
		}
		h.announce()
		w.run(time.Second)
		h.stopped = w.now.Add(time.Hour)
		if w.run(graceWait); w.holder() == nil || w.holder() == h {
			t.Fatalf("seed %d: no successor", seed)
		}
	}
}

func TestOnlyALaterConfirmationExtends(t *testing.T) {
	c, now := New(1), clock.Instant(time.Hour)
	c.Took(7, now)
	c.Extend(now.Add(time.Millisecond), now.Add(grace))
	if got := c.Lifetime(now.Add(Period)); got != Lifetime {
		t.Errorf("before a confirmation: %v", got)
	}
	c.Read(Record{Holder: 1, Version: 7}, now.Add(time.Second), now.Add(time.Second))
	if got := c.Lifetime(now.Add(time.Second)); got != grace-time.Second {
		t.Errorf("after it: %v", got)
	}
}

func TestNeverTwoHolders(t *testing.T) {
	changes := 0
	for seed := range uint64(450) {
		w, faults := newWorld(t, seed), 8
		if seed >= 300 { // announcements leave few takeovers
			faults++
		}
		last := w.holder()
		for range 60 {
			n, until := w.nodes[w.rng.IntN(len(w.nodes))], w.now.Add(w.upTo(8*time.Second))
			switch w.rng.IntN(faults) {
			case 0, 1:
				n.cut = until
			case 2:
				n.stopped = until
			case 3:
				n.start() // a crash
			case 4:
				n.release()
			case 5:
				n.deaf = !n.deaf
			case 6:
				w.leaderless = w.now.Add(w.upTo(3 * time.Second))
			case 7:
				w.maxDelay = time.Millisecond << w.rng.IntN(11)
			case 8:
				n.announce()
			}
			w.run(w.upTo(3 * time.Second))
			if h := w.holder(); h != nil && h != last {
				last = h
				changes++
			}
		}
		w.maxDelay = time.Millisecond
		if w.run(graceWait + 30*time.Second); w.holder() == nil {
			t.Fatalf("seed %d: nobody holds the address after the faults", seed)
		}
	}
	if changes < 500 {
		t.Errorf("the holder changed only %d times", changes)
	}
}

func TestTakeoverTime(t *testing.T) {
	for seed := range uint64(50) {
		w := newWorld(t, seed)
		lost := w.holder()
		lost.cut = w.now.Add(time.Hour)
		w.run(5500 * time.Millisecond)
		if h := w.holder(); h == nil || h == lost {
			t.Errorf("seed %d: no successor", seed)
		}
	}
}

func TestElectionKeepsTheAddress(t *testing.T) {
	for seed := range uint64(50) {
		w := newWorld(t, seed)
		h, writes := w.holder(), len(w.history)
		w.leaderless = w.now.Add(2 * time.Second)
		for range 1000 {
			if w.run(10 * time.Millisecond); w.now >= h.expires {
				t.Fatalf("seed %d: the address expired", seed)
			}
		}
		if len(w.history) != writes {
			t.Errorf("seed %d: renewals wrote %v", seed, w.history[writes:])
		}
	}
}

func TestChallengeDoesNotAgeWithoutAMajority(t *testing.T) {
	for seed := range uint64(50) {
		w := newWorld(t, seed)
		h := w.holder()
		h.cut = w.now.Add(13 * time.Second) // it returns two seconds after the others
		if w.run(time.Second); !w.record().Challenged {
			t.Fatalf("seed %d: no challenge", seed)
		}
		w.leaderless = w.now.Add(10 * time.Second)
		if w.run(30 * time.Second); w.holder() != h {
			t.Fatalf("seed %d: the holder has lost the address: %v", seed, w.history)
		}
	}
}

func TestWrongSuspicionChangesLittle(t *testing.T) {
	w := newWorld(t, 1)
	h, writes := w.holder(), len(w.history)
	w.nodes[int(h.id)%len(w.nodes)].deaf = true
	for range 600 {
		if w.run(100 * time.Millisecond); w.now >= h.expires {
			t.Fatal("the address expired")
		}
	}
	if n := len(w.history) - writes; n == 0 || n > 25 {
		t.Errorf("%d writes in a minute", n)
	}
}

func TestRecordFormat(t *testing.T) {
	if got := wire.MustMarshal(Record{Holder: 3, Challenged: true, Version: 9}); string(got) != "\xa2\x01\x03\x02\xf5" {
		t.Errorf("%x", got)
	}
}
