package rpc

import (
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

func (g *memoryGreeter) Meet(p pki.Peer, _ string, ours, theirs lineage.Greeting, probed bool) lineage.Verdict {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.record.Meet(p.Node, ours, theirs, probed)
}

func (*memoryGreeter) AdmitSilent(pki.Peer, string) bool { return false }
func (*memoryGreeter) FoundCopy(pki.Peer, string)        {}
func (*memoryGreeter) Probed(lineage.Mark)               {}
func (*memoryGreeter) Hear(pki.Peer, lineage.Status)     {}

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
