package rpc

import (
	"errors"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/auth/pki"
	"github.com/unum-os/unum/internal/cluster/lineage"
)

// memoryGreeter applies the rules of package lineage to a record that is not stored.
type memoryGreeter struct {
	mu     sync.Mutex
	record lineage.Record
	alone  []bool // of each call of FoundCopy
}

func (g *memoryGreeter) Known(p pki.Peer) lineage.Mark {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.record.Peers[p.Node].Mark
}

func (g *memoryGreeter) Status(p pki.Peer, known lineage.Mark) lineage.Status {
	g.mu.Lock()
	defer g.mu.Unlock()
	return lineage.Status{Mark: g.record.Own.Last(), Outdated: g.record.Outdated(p.Node, known, nil)}
}

func (g *memoryGreeter) Meet(p pki.Peer, ours, theirs lineage.Greeting, probed bool) lineage.Verdict {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.record.Meet(p.Node, ours, theirs, probed)
}

func (g *memoryGreeter) FoundCopy(_ pki.Peer, _ string, alone bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.alone = append(g.alone, alone)
}

func (*memoryGreeter) Probed(lineage.Mark)           {}
func (*memoryGreeter) Hear(pki.Peer, lineage.Status) {}

// A new start of n2 dials n1 from a new address, while some start of n2 answers at the address that n1 knows.
func TestProbeForIncumbent(t *testing.T) {
	remembered, newStart := lineage.Mark{Start: 1, ID: 10, Step: 5}, lineage.Mark{Start: 2, ID: 20}
	for name, c := range map[string]struct {
		atKnownAddress lineage.Lineage
		admitted       bool
	}{
		"the remembered start":                     {lineage.Lineage{remembered}, false},
		"an original that has restarted unnoticed": {lineage.Lineage{remembered, {Start: 2, ID: 21}}, false},
		"the new start itself":                     {lineage.Lineage{remembered, newStart}, true},
		"an old copy":                              {lineage.Lineage{{Start: 1, ID: 10, Step: 4}, {Start: 2, ID: 22}}, true},
		"an old copy of the machine's memory":      {lineage.Lineage{{Start: 1, ID: 10, Step: 4}}, true},
	} {
		t.Run(name, func(t *testing.T) {
			n := newLAN(t)
			greetWith := func(r lineage.Record) func(*Endpoint) {
				return func(e *Endpoint) { e.cfg.Greeter = &memoryGreeter{record: r}; echo(e) }
			}
			record := lineage.Record{Own: lineage.Lineage{{Start: 1, ID: 1}}}
			record.Set(2, lineage.Peer{Mark: remembered})
			n.start(1, nil, greetWith(record))

			cert := holder(t, n.ca, 2, time.Now())
			dialler := n.start(2, cert, greetWith(lineage.Record{Own: lineage.Lineage{remembered, newStart}}))
			t.Cleanup(dialler.stop)
			n.mu.Lock()
			delete(n.at, 2) // the next start gets another address, and n1 knows only that one
			n.mu.Unlock()
			n.start(2, cert, greetWith(lineage.Record{Own: c.atKnownAddress}))

			if _, err := dialler.Call(within(t, 20*time.Second), 1, "echo", nil, nil, nil); (err == nil) != c.admitted {
				t.Errorf("the call gives %v", err)
			}
		})
	}
}

// An outdated copy of n2 dials n1, which has no link with n2.
func TestProbeBeforeCopyCountsAsAlone(t *testing.T) {
	remembered := lineage.Mark{Start: 1, ID: 10, Step: 5}
	original, old := lineage.Lineage{remembered}, lineage.Lineage{{Start: 1, ID: 10, Step: 4}}
	greeter := func(l lineage.Lineage) Greeter { return &memoryGreeter{record: lineage.Record{Own: l}} }
	for name, c := range map[string]struct {
		dialler, atKnownAddress Greeter
		alone                   bool
	}{
		"the original answers":          {greeter(old), greeter(original), false},
		"only another old copy answers": {greeter(old), greeter(old), true},
	} {
		t.Run(name, func(t *testing.T) {
			n := newLAN(t)
			greetWith := func(g Greeter) func(*Endpoint) {
				return func(e *Endpoint) { e.cfg.Greeter = g; echo(e) }
			}
			n1 := &memoryGreeter{record: lineage.Record{Own: lineage.Lineage{{Start: 1, ID: 1}}}}
			n1.record.Set(2, lineage.Peer{Mark: remembered})
			n.start(1, nil, greetWith(n1))

			cert := holder(t, n.ca, 2, time.Now())
			dialler := n.start(2, cert, greetWith(c.dialler))
			t.Cleanup(dialler.stop)
			n.mu.Lock()
			delete(n.at, 2) // the next start gets another address, and n1 knows only that one
			n.mu.Unlock()
			n.start(2, cert, greetWith(c.atKnownAddress))

			if _, err := dialler.Call(within(t, 20*time.Second), 1, "echo", nil, nil, nil); err == nil {
				t.Error("the copy is admitted")
			}
			n1.mu.Lock()
			defer n1.mu.Unlock()
			if !slices.Contains(n1.alone, c.alone) || slices.Contains(n1.alone, !c.alone) {
				t.Errorf("the copy was found alone: %v, want %v", n1.alone, c.alone)
			}
		})
	}
}

func TestPeerThatDoesNotGreetIsTooOld(t *testing.T) {
	n := newLAN(t)
	current := n.start(1, nil, func(e *Endpoint) {
		e.cfg.Greeter = &memoryGreeter{record: lineage.Record{Own: lineage.Lineage{{Start: 1, ID: 1}}}}
		echo(e)
	})
	silent := n.start(2, nil, echo)
	var other *OtherVersion
	if _, err := current.Call(t.Context(), 2, "echo", nil, nil, nil); !errors.As(err, &other) || !other.Older() || !strings.Contains(err.Error(), "upgrade unum there") {
		t.Errorf("a call to it: %v", err)
	}
	if _, err := silent.Call(t.Context(), 1, "echo", nil, nil, nil); err == nil {
		t.Error("its call is served")
	}
}
