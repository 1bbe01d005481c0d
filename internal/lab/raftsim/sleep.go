package raftsim

import (
	"slices"
	"time"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/multiraft"
)

// In a sleepy run the clients write only now and then, and there are groups that nobody but probes use. Faults
// therefore meet groups that sleep, fall asleep or wake.

// idleGroups exist only in sleepy runs.
var idleGroups = []ids.Group{3, 4, 5}

// lulls alternates between long times in which clients only read, and short ones in which they also write.
func (w *world) lulls() {
	w.lull = !w.lull
	d := time.Duration(w.rng.Int64N(int64(500 * time.Millisecond)))
	if w.lull {
		d = time.Second + 10*d
	}
	w.at(d, w.lulls)
}

// probe is a read barrier whose answer is checked against what the whole cluster had committed when it began.
type probe struct {
	p         *multiraft.Pending
	at        *node
	g         ids.Group
	life      int
	asked     time.Time
	committed uint64
	term      uint64 // in which at led; 0: it did not
	asleep    bool
}

// probes uses some replica of some group, again and again.
func (w *world) probes(pace time.Duration) {
	if w.quiet {
		return
	}
	w.at(time.Duration(float64(pace)*w.rng.ExpFloat64()), func() { w.probes(pace) })
	g, n := w.anyGroup(), w.anyNode()
	for _, x := range w.nodes { // also those that only believe to lead
		if x.up && x.group(g).IsLeader() && w.rng.IntN(3) > 0 {
			n = x
		}
	}
	if !n.up || n.pausedUntil.After(w.now) {
		return
	}
	switch x := w.rng.IntN(30); {
	case x == 0 && slices.Contains(idleGroups, g):
		n.st.Propose(n.group(g), command{client: w.unique(), seq: 1, kind: opAdd, a: 1}.encode(w.rng.IntN(2000)))
		n.plan()
	case x == 1:
		n.group(g).Use()
		n.plan()
	default:
		w.probe(n, g)
	}
}

func (w *world) probe(n *node, g ids.Group) {
	gr := n.group(g)
	p := &probe{p: n.st.Confirm(gr), at: n, g: g, life: n.life, asked: w.now, asleep: n.st.Asleep(gr),
		committed: uint64(max(0, len(w.check.commits[g])-1))}
	if l, t := gr.Leader(); l == n.id {
		p.term = t
	}
	w.tracef("probe of group %d at %v", g, n.id)
	w.probing = append(w.probing, p)
	n.plan()
}

// pollProbes checks the probes at n that have an answer, and gives up old ones.
func (w *world) pollProbes(n *node) {
	w.probing = slices.DeleteFunc(w.probing, func(p *probe) bool {
		if p.at != n {
			return false
		}
		_, index, ok, err := p.p.Poll()
		if !ok && p.life == n.life && w.now.Sub(p.asked) < 3*time.Second {
			return false
		}
		if p.p.GiveUp(); !ok || err != nil || p.life != n.life {
			return true
		}
		if index < p.committed {
			w.violated("%v passed a barrier of group %d at entry %d, but %d was committed before it began", n.id, p.g, index, p.committed)
		}
		gr := n.group(p.g)
		if l, t := gr.Leader(); l == n.id && t == p.term {
			w.check.confirmed(termKey{p.g, t}, instant(p.asked))
		}
		if p.asleep && n.st.Asleep(gr) {
			w.stats.ReadAsleep++
		}
		return true
	})
}

// depose has a leader miss the election of its successors. It is paused meanwhile, and afterwards stays cut off from
// one node, so that only its pair heartbeats with the others can tell it. One of those may restart.
func (w *world) depose() {
	n, other := w.leader(w.anyGroup()), w.anyNode()
	if n == nil || n == other || n.pausedUntil.After(w.now) {
		return
	}
	w.stats.Deposed++
	d := 1500*time.Millisecond + time.Duration(w.rng.Int64N(int64(time.Second)))
	n.pausedUntil = w.now.Add(d)
	w.partition(d+time.Second, func(a, b *node) bool { return a == n && b == other || a == other && b == n })
	if x := w.anyNode(); x != n && x != other && w.rng.IntN(2) == 0 {
		x.back = 0
		x.crash()
	}
	life := n.life
	w.at(d, func() {
		for _, g := range w.groups {
			if n.life == life && !w.quiet && n.group(g).IsLeader() {
				w.probe(n, g)
			}
		}
	})
}

// asleep waits until every group has one leader, under which all its members sleep.
func (w *world) asleep() bool {
	all := func() bool {
		for _, g := range w.groups {
			lead := w.leader(g)
			if lead == nil {
				return false
			}
			st := lead.group(g).Status()
			for _, id := range members(st) {
				n := w.node(id)
				if n.up && (!n.st.Asleep(n.group(g)) || n.group(g).Status().Leader != lead.id || n != lead && !st.Progress[id].CaughtUp) {
					return false
				}
			}
		}
		return true
	}
	for range 120 {
		if w.err != nil || all() {
			return w.err == nil
		}
		w.runUntil(500*time.Millisecond, nil)
	}
	w.violated("a minute after the last operation not all groups sleep: %s", w.state())
	return false
}
