package raftsim

import (
	"maps"
	"slices"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/lineage"
	"github.com/unum-os/unum/internal/cluster/multiraft"
)

// In a run with Config.Clones, nodes greet each other by the rules of package lineage before a message passes, and
// machines boot from copies of disks. A copy runs beside its original, which makes it a clone, or while the original is
// off, which is a rollback. Clients use copies like any other node.
//
// Two cases are excluded, because no rule can tell them from a restart:
//
//   - A copy meets a peer that cannot reach the original and has no news of it since the copy was made. That connection fails.
//   - The copy is the only voter of a group. It loses power.
//
// The simulator decides the first by its own times, not by the marks. One copy runs at a time, and memory is never copied.

// stepEvery is how often a node takes a step and saves its record, as in the daemon.
const stepEvery = 2 * time.Second

// Bugs planted in the greetings.
const (
	plantNoProbe       Plant = "no probe"       // a new start is admitted although the incumbent runs
	plantNoSteps       Plant = "no steps"       // a lineage advances only at a start
	plantForgetMarks   Plant = "forget marks"   // the peers' marks do not survive a restart
	plantAnnounceEarly Plant = "announce early" // a step is announced before it is durable
)

// CloneStats counts what happened to copies. Refused and Excluded count greetings: those that the rules refused, and those
// that they could not have decided. Probed are the refusals for which the original had to answer.
type CloneStats struct {
	Clones, Rollbacks, Refused, Probed, Excluded, SoleVoters int
}

// memory is a node's lineage.Record, with the simulator's own account of it.
type memory struct {
	record lineage.Record
	// news has, for each peer, the time of its last change that the record is meant to cover.
	news map[ids.Node]time.Time
}

func (m *memory) clone() memory { return memory{m.record.Clone(), maps.Clone(m.news)} }

// greeter is a machine's part in the greetings.
type greeter struct {
	live, stored memory
	announced    lineage.Mark
	changed      time.Time     // of the last start or synced write of the log
	covered      time.Time     // the value of changed at the last step
	syncs        uint64        // of the host, at the last step
	links        map[*node]int // the lives of the machines that this life has admitted

	original *node     // nil unless this machine is a copy
	copied   time.Time // when its disk was copied
}

// beginStart adds a start to the lineage on the disk.
func (n *node) beginStart() {
	if n.live = n.stored.clone(); n.live.news == nil {
		n.live.news = map[ids.Node]time.Time{}
	}
	if n.w.cfg.Plant == plantForgetMarks {
		n.live.record.Peers = nil
	}
	n.live.record.Own.Begin(n.w.rng.Uint64())
	n.links, n.syncs, n.changed = map[*node]int{}, 0, n.w.now
	n.saveRecord()
	var tick func()
	tick = func() {
		if syncs := n.h.Syncs(); !n.hungUntil.After(n.w.now) {
			if syncs != n.syncs {
				n.syncs = syncs
				n.takeStep()
			} else {
				n.saveRecord()
			}
		}
		n.later(stepEvery, tick)
	}
	n.later(time.Duration(n.w.rng.Int64N(int64(stepEvery))), tick)
}

func (n *node) takeStep() {
	n.changed = n.w.now
	switch n.w.cfg.Plant {
	case plantNoSteps:
		n.saveRecord()
	case plantAnnounceEarly:
		n.saveRecord()
		n.live.record.Own.Step()
		n.announced = n.live.record.Own.Last()
	default:
		n.live.record.Own.Step()
		n.saveRecord()
	}
}

func (n *node) saveRecord() {
	n.stored, n.announced, n.covered = n.live.clone(), n.live.record.Own.Last(), n.changed
}

// machines returns the nodes and the copy.
func (w *world) machines() []*node {
	if w.copy == nil {
		return w.nodes
	}
	return append(slices.Clip(w.nodes), w.copy)
}

// reaches reports whether n gets an answer from another machine at once.
func (n *node) reaches(o *node) bool {
	return o.up && !o.pausedUntil.After(n.w.now) && !n.w.net.isCut(n.addr, o.addr) && !n.w.net.isCut(o.addr, n.addr)
}

// connected reports whether n accepts a message that a life of another machine has sent. They greet each other if they must.
func (n *node) connected(from *node, life int) bool {
	if !n.w.cfg.Clones {
		return true
	}
	if n.links[from] != life && (from.life != life || !from.up || !n.w.greet(from, n)) {
		return false
	}
	if from.life == life { // the status follows on the link
		n.hear(from)
	}
	return true
}

func (n *node) hear(from *node) {
	n.live.record.Hear(from.id, lineage.Status{Mark: from.announced})
	if from.original == nil {
		n.live.news[from.id] = from.covered
	}
}

// greet exchanges greetings between two machines, and links them if both admit the other.
func (w *world) greet(a, b *node) bool {
	if a.indistinguishableTo(b) || b.indistinguishableTo(a) {
		w.cloneStats.Excluded++
		return false
	}
	fromA, fromB := a.greeting(b), b.greeting(a)
	admitsB, admitsA := a.admits(b, fromA, fromB), b.admits(a, fromB, fromA)
	if !admitsA || !admitsB {
		if w.cloneStats.Refused++; a.original == nil && b.original == nil {
			w.violated("%v and %v refuse each other, and neither is a copy: %+v, %+v", a.id, b.id, fromA, fromB)
		}
		return false
	}
	w.tracef("machines %d and %d are linked", a.addr, b.addr)
	a.link(b)
	b.link(a)
	return true
}

// link replaces n's link with any other machine that has the peer's ID.
func (n *node) link(peer *node) {
	maps.DeleteFunc(n.links, func(o *node, _ int) bool { return o.id == peer.id })
	n.links[peer] = peer.life
	n.hear(peer)
}

// indistinguishableTo reports whether n is a copy that a peer has no means to tell from its original.
func (n *node) indistinguishableTo(peer *node) bool {
	if n.original == nil {
		return false
	}
	news, met := peer.live.news[n.id]
	if !met {
		return true
	}
	// An original that has restarted unnoticed is as new to the peer as the copy is.
	incumbent := peer.reaches(n.original) && peer.live.record.Peers[n.id].Mark.ID == n.original.announced.ID
	return !news.After(n.copied) && !incumbent
}

func (n *node) greeting(peer *node) lineage.Greeting {
	voters, _, _ := n.st.Config(n.group(recordGroup))
	return lineage.Greeting{
		Known:  n.live.record.Peers[peer.id].Mark,
		Status: lineage.Status{Mark: n.announced, Outdated: n.live.record.Outdated(peer.id, peer.live.record.Peers[n.id].Mark, voters)},
	}
}

func (n *node) admits(peer *node, ours, theirs lineage.Greeting) bool {
	verdict := n.live.record.Meet(peer.id, ours, theirs, false)
	if verdict != lineage.Probe {
		return verdict == lineage.Admit
	}
	for _, o := range n.w.machines() {
		if o != peer && o.id == peer.id && n.reaches(o) && o.announced.ID == ours.Known.ID && n.w.cfg.Plant != plantNoProbe {
			n.w.cloneStats.Probed++
			if !o.hungUntil.After(n.w.now) {
				o.takeStep()
			}
			return false
		}
	}
	return n.live.record.Meet(peer.id, ours, theirs, true) == lineage.Admit
}

// copyDisk takes a snapshot of some node's disk, and boots a machine from it sooner or later.
func (w *world) copyDisk() {
	n := w.leaderOrAny()
	image := n.rest
	if n.up {
		image = n.disk.mem
	}
	w.uniqueAddrs++
	c := &node{w: w, id: n.id, addr: ids.Node(len(w.nodes) + w.uniqueAddrs), witness: n.witness, rest: image.CrashClone(vfs.CrashCloneCfg{}),
		rate: 1, slow: 1, had: n.had, terms: map[ids.Group]uint64{}, greeter: greeter{stored: n.stored.clone(), original: n, copied: w.now}}
	w.at(w.while(), func() {
		if w.quiet {
			return
		}
		w.removeCopy()
		w.tracef("machine %d boots from a copy of %v", c.addr, n.id)
		if w.rng.IntN(3) == 0 {
			w.cloneStats.Rollbacks++
			n.back = 2*time.Second + w.while()
			n.crash()
		} else {
			w.cloneStats.Clones++
		}
		w.copy = c
		c.boot(nil)
		if w.rng.IntN(2) == 0 {
			w.at(w.while(), w.splitAtCopy)
		}
	})
}

// splitAtCopy puts the copy and its original on different sides of a partition that lasts for an election.
func (w *world) splitAtCopy() {
	if w.copy == nil || w.quiet {
		return
	}
	side := map[*node]bool{}
	for _, n := range w.nodes {
		side[n] = w.rng.IntN(2) == 0
	}
	side[w.copy] = !side[w.copy.original]
	w.partition(3*time.Second+w.while(), func(a, b *node) bool { return side[a] != side[b] })
}

// stopSoleVoter takes the power from a copy that needs no peer to elect itself.
func (w *world) stopSoleVoter(n *node, g *multiraft.Group) {
	if n.original == nil || n.st == nil {
		return
	}
	if voters, outgoing, _ := n.st.Config(g); !slices.ContainsFunc(slices.Concat(voters, outgoing), func(v ids.Node) bool { return v != n.id }) && len(voters) > 0 {
		w.cloneStats.SoleVoters++
		n.gone = true
		n.loseMemory()
	}
}

// removeCopy switches the copy off for good.
func (w *world) removeCopy() {
	if c := w.copy; c != nil {
		c.gone = true
		c.crash()
		w.copy = nil
	}
}
