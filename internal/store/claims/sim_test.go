package claims

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/store/erasure"
)

// The simulation runs the rules on a few nodes, blocks and volumes. Each activity is a list of atomic steps, in the
// order in which package block takes them, and a seed interleaves the activities with crashes, lost or restored databases, stale
// placement tables, trimmed journals, forced recoveries, and volumes that are down or deleted.
// A volume whose creation a recovery has undone counts as down.
//
// After every step, each referenced block must have enough pieces that its volume protects. In the end, each node must have exactly the pieces
// that the placement assigns to it.

const (
	simNodes, simVolumes, simBlocks = 4, 2, 3
	simSteps                        = 1500
	simLeast                        = 2 // nodes that a put reaches, and that a placement designates, at least
)

// bug is a planted departure from the protocol.
type bug string

const (
	noBug              bug = ""
	ackBeforeSync      bug = "a put is acknowledged before its claim is durable"
	ignoreStored       bug = "a claim on a stored piece does not add Unknown"
	shortFence         bug = "the fence is one collection short"
	fenceIgnoresUse    bug = "the fence covers later puts"
	confirmUnclaimed   bug = "a confirmation claims nothing"
	judgeReread        bug = "a verdict applies to a claim that has changed"
	dropUnprotected    bug = "a drop ignores claims since the release"
	dropShared         bug = "a release drops the piece despite other claims"
	releaseUnsynced    bug = "a release need not be durable before the next put"
	auditSkipsDown     bug = "Unknown is released without a volume that is down"
	auditUnfenced      bug = "Unknown is released without a fence"
	cursorUnchecked    bug = "a cursor survives a forced recovery"
	movedNotCompared   bug = "a new placement owes nothing"
	tentativeForgotten bug = "a put that no reference follows is not queued"
	restoreUnnoticed   bug = "a restored copy of the database is trusted"
	startUncounted     bug = "a start does not begin a generation"
	numbersRepeat      bug = "a recovered volume repeats collection numbers"
	answersSurvive     bug = "answers from before a recovery release claims"
	checkUnclaimed     bug = "the check after a recovery claims nothing"
)

var shard = erasure.Kind{Form: 2}

func simName(b int) ids.BlockName { return ids.BlockName{0: byte(b * 64), 31: 1} }

type simPiece struct {
	name ids.BlockName
	kind erasure.Kind
}

// simTable gives the holders of each volume's blocks, and says which volumes are striped.
type simTable struct {
	holders [simVolumes][simBlocks][]int
	striped [simVolumes]bool
}

func (t *simTable) duty(node int, v ids.Volume, name ids.BlockName) Duty {
	if v >= simVolumes {
		return Duty{}
	}
	holders := t.holders[v][name[0]/64]
	if holds := slices.Contains(holders, node); t.striped[v] {
		return Duty{Target: shard, Holds: holds, Copy: holders[0] == node, Striped: true}
	} else {
		return Duty{Holds: holds, Copy: holds}
	}
}

type simChange struct {
	name   ids.BlockName
	added  bool
	cursor uint64 // after it
}

type simVolume struct {
	refs             map[ids.BlockName]bool
	journal          []simChange
	trimmed          int
	collections, era uint64
	down, deleted    bool
	recovered        bool
}

func (v *simVolume) head() uint64 {
	if len(v.journal) == 0 {
		return 0
	}
	return v.journal[len(v.journal)-1].cursor
}

// simDB is the content of a claims database.
type simDB struct {
	records   map[ids.BlockName][]byte
	positions [simVolumes]Position
	table     int
	changes   map[uint64]uint64 // critical ones, by run
}

type simNode struct {
	id      int
	pieces  map[simPiece]bool
	dropped []simPiece        // they may reappear after a crash
	kept    map[simPiece]bool // since the sweep began

	db         simDB
	unsynced   []simDB // the states that a crash can leave, the last durable one first
	critical   bool    // a critical change is not hardened yet
	copies     []simDB // that an administrator may restore
	run        uint64
	recorded   Generation // beside the pieces
	stamp      Stamp
	knows      int // the latest table that the node has heard of
	life       int // counts crashes
	recoveries int

	following  [simVolumes]bool
	collecting bool
}

// activity is a sequence of steps, each of which may add further ones. It ends with the process of its node, if any.
type activity struct {
	node  *simNode
	life  int
	steps []func()
	speed int
}

func (a *activity) then(steps ...func()) { a.steps = append(a.steps, steps...) }

type sim struct {
	r          *rand.Rand
	bug        bug
	nodes      []*simNode
	volumes    [simVolumes]*simVolume
	tables     []*simTable
	activities []*activity
	changed    bool // a release, drop, crash or reference has happened since the last check
	restless   bool // tables change just before confirmations, so that nodes try to rely on each other
	failure    string
	seen       map[string]int
}

func newSim(seed uint64, b bug, seen map[string]int) *sim {
	s := &sim{r: rand.New(rand.NewPCG(seed, 0)), bug: b, seen: seen}
	s.newTable()
	for v := range s.volumes {
		s.volumes[v] = &simVolume{refs: map[ids.BlockName]bool{}}
	}
	for id := range simNodes {
		n := &simNode{id: id, pieces: map[simPiece]bool{}, kept: map[simPiece]bool{}}
		n.createDB()
		n.countCritical()
		n.sync()
		s.nodes = append(s.nodes, n)
	}
	return s
}

func (s *sim) newTable() {
	t := &simTable{}
	for v := range simVolumes {
		t.striped[v] = s.r.IntN(5) == 0
		for b := range simBlocks {
			t.holders[v][b] = s.r.Perm(simNodes)[:simLeast+s.r.IntN(4)/3]
		}
	}
	s.tables = append(s.tables, t)
}

func (s *sim) start(n *simNode) *activity {
	a := &activity{node: n, speed: 1 << (2 * s.r.IntN(4))}
	if n != nil {
		a.life = n.life
	}
	s.activities = append(s.activities, a)
	return a
}

// advance takes one step of one activity, and reports whether there was any.
func (s *sim) advance() bool {
	s.activities = slices.DeleteFunc(s.activities, func(a *activity) bool { return len(a.steps) == 0 || a.node != nil && a.node.life != a.life })
	for len(s.activities) > 0 {
		if a := s.activities[s.r.IntN(len(s.activities))]; s.r.IntN(64) < a.speed {
			step := a.steps[0]
			a.steps = a.steps[1:]
			step()
			return true
		}
	}
	return false
}

func (n *simNode) sync() { n.unsynced = []simDB{n.db} }

func (n *simNode) harden() {
	if n.critical {
		n.sync()
		n.critical, n.recorded = false, Generation{n.run, n.db.changes[n.run]}
	}
}

func (n *simNode) now() Stamp { n.stamp++; return n.stamp }

func (n *simNode) get(name ids.BlockName) Record {
	if n.db.records[name] == nil {
		return Record{Name: name}
	}
	r, err := Decode(Stem(name), n.db.records[name])
	if err != nil {
		panic(err)
	}
	return r
}

func (n *simNode) update(name ids.BlockName, change func(r *Record, now Stamp)) {
	r := n.get(name)
	change(&r, n.now())
	n.db.records = maps.Clone(n.db.records)
	n.db.records[name] = r.Encode()
	if r.Critical() {
		n.countCritical()
	}
	n.unsynced = append(n.unsynced, n.db)
}

func (n *simNode) countCritical() {
	changes := map[uint64]uint64{}
	maps.Copy(changes, n.db.changes)
	changes[n.run]++
	n.db.changes, n.critical = changes, true
}

// createDB gives a node an empty database.
func (n *simNode) createDB() {
	n.db = simDB{records: map[ids.BlockName][]byte{}, table: n.knows}
	n.db.changes = map[uint64]uint64{n.recorded.Run: n.recorded.Changes}
}

func (n *simNode) protect(p simPiece) bool {
	n.kept[p] = true
	return n.pieces[p]
}

func (s *sim) duties(n *simNode, name ids.BlockName) func(ids.Volume) Duty {
	return func(v ids.Volume) Duty { return s.tables[n.knows].duty(n.id, v, name) }
}

func (s *sim) crash(n *simNode) {
	n.db = n.unsynced[s.r.IntN(len(n.unsynced))*s.r.IntN(2)]
	n.critical, n.run = false, n.run+1
	switch event := s.r.IntN(4); {
	case event == 0:
		s.seen["lost database"]++
		n.createDB()
	case event == 1 && len(n.copies) > 0:
		n.db = n.copies[s.r.IntN(len(n.copies))]
		if n.recorded.Within(n.db.changes[n.recorded.Run]) || s.bug == restoreUnnoticed {
			s.seen["restored database"]++
		} else {
			s.seen["outdated database"]++
			n.createDB()
		}
	}
	if s.bug != startUncounted {
		n.countCritical()
	}
	for _, p := range n.dropped {
		if s.r.IntN(3) == 0 {
			n.pieces[p] = true
		}
	}
	n.sync()
	s.changed = true
	n.dropped, n.life, n.following, n.collecting = nil, n.life+1, [simVolumes]bool{}, false
}

// store claims a piece and writes it.
func (s *sim) store(n *simNode, v ids.Volume, p simPiece, done func()) {
	s.start(n).then(func() {
		n.update(p.name, func(r *Record, now Stamp) {
			queued := slices.ContainsFunc(r.Of(v), func(c Claim) bool { return c.Kind == p.kind && c.Queued })
			r.Use(v, p.kind, n.protect(p) && s.bug != ignoreStored, now)
			if s.bug == tentativeForgotten && s.duties(n, p.name)(v).Keeps(p.kind) {
				r.entry(v, p.kind).Queued = queued
			}
		})
	}, func() {
		if s.bug != ackBeforeSync {
			n.harden()
		}
	}, func() {
		n.pieces[p], n.kept[p] = true, true
		done()
	})
}

func (s *sim) log(vol *simVolume, name ids.BlockName, added bool) {
	if vol.refs[name] != added {
		vol.refs[name], s.changed = added, true
		vol.journal = append(vol.journal, simChange{name, added, uint64(len(vol.journal)+1)<<24 | s.r.Uint64N(1<<24)})
	}
}

// write puts a block on any nodes, designated or not, and references it later or never.
func (s *sim) write(v ids.Volume, name ids.BlockName) {
	vol, acks := s.volumes[v], 0
	stored := vol.collections
	for _, id := range s.r.Perm(simNodes)[:simLeast] {
		s.store(s.nodes[id], v, simPiece{name: name}, func() {
			if acks++; acks < simLeast || s.r.IntN(6) == 0 {
				return
			}
			s.start(nil).then(func() {}, func() {
				if vol.collections >= stored+StoredFor || vol.collections < stored {
					s.seen["reference refused"]++
				} else if !vol.down && !vol.deleted {
					s.log(vol, name, true)
				}
			})
		})
	}
}

// adoptTable makes a node's positions owe the buckets that have moved.
func (s *sim) adoptTable(n *simNode) {
	was, is := s.tables[n.db.table], s.tables[n.knows]
	if was == is {
		return
	}
	for v := range ids.Volume(simVolumes) {
		for b := range simBlocks {
			if name := simName(b); was.duty(n.id, v, name) != is.duty(n.id, v, name) && s.bug != movedNotCompared {
				n.db.positions[v].Owe(simBuckets[1<<b])
			}
		}
	}
	n.db.table = n.knows
	n.unsynced = append(n.unsynced, n.db)
}

// simBuckets holds the buckets of each subset of the blocks.
var simBuckets = func() (all [1 << simBlocks]Buckets) {
	for set := range all {
		all[set] = bucketsWhere(func(b int) bool { return b%1024 == 0 && set>>(b/1024)&1 == 1 })
	}
	return all
}()

// read answers a query with pages of two changes or one name.
func (s *sim) read(vol *simVolume, q Query) Page {
	at := int(q.Cursor >> 24)
	if at < vol.trimmed || at > len(vol.journal) || at > 0 && vol.journal[at-1].cursor != q.Cursor && s.bug != cursorUnchecked {
		s.seen["stale cursor"]++
		return Page{Reset: true, Cursor: vol.head()}
	}
	page, changes := Page{Cursor: vol.head(), More: at+2 < len(vol.journal)}, vol.journal[at:min(at+2, len(vol.journal))]
	for i, c := range changes {
		switch page.Cursor = c.cursor; {
		case !q.Follow.Has(c.name) || i+1 < len(changes) && changes[i+1].name == c.name:
		case c.added:
			page.Added = append(page.Added, c.name)
		default:
			page.Released = append(page.Released, c.name)
		}
	}
	for b := 0; b < simBlocks && page.Lists() && page.Next == nil; b++ {
		switch name := simName(b); {
		case !vol.refs[name] || !q.List.Has(name) || Compare(name, q.From) < 0:
		case len(page.Listed) == 0:
			page.Listed = append(page.Listed, name)
		default:
			page.Next = &name
		}
	}
	return page
}

// follow reads one page of a volume and records it.
func (s *sim) follow(n *simNode, v ids.Volume) {
	vol := s.volumes[v]
	if n.following[v] || vol.down && !vol.deleted {
		return
	}
	n.following[v] = true
	s.adoptTable(n)
	table, at, held := n.db.table, n.db.positions[v], 0
	for b := range simBlocks {
		if d := s.tables[table].duty(n.id, v, simName(b)); d.Holds || d.Copy {
			held |= 1 << b
		}
	}
	q := at.Query(simBuckets[held])
	page := s.read(vol, q)
	if vol.deleted {
		at.Owed, q.From, page = AllBuckets(), ids.BlockName{}, Page{}
	}
	a := s.start(n)
	for b := range simBlocks {
		switch name := simName(b); {
		case slices.Contains(page.Listed, name) || slices.Contains(page.Added, name):
			a.then(func() {
				n.update(name, func(r *Record, now Stamp) {
					stored := slices.DeleteFunc([]erasure.Kind{{}, shard}, func(k erasure.Kind) bool { return !n.protect(simPiece{name, k}) })
					r.Referenced(v, s.tables[table].duty(n.id, v, name), stored, now)
				})
			})
		case slices.Contains(page.Released, name) || page.Lists() && at.Owed.Has(name) && Compare(name, q.From) >= 0 && page.Reaches(name):
			a.then(func() { n.update(name, func(r *Record, now Stamp) { r.Unreferenced(v, now) }) })
		}
	}
	a.then(func() {
		if n.following[v] = false; n.db.table == table {
			at.Advance(&page)
			n.db.positions[v] = at
			n.unsynced = append(n.unsynced, n.db)
		}
	})
}

// repair fetches the pieces of a block that a node wants.
func (s *sim) repair(n *simNode, name ids.BlockName) {
	for _, c := range n.get(name).Claims {
		p, d := simPiece{name, c.Kind}, s.duties(n, name)(c.Volume)
		arrived := func() {
			n.update(name, func(r *Record, now Stamp) {
				if n.protect(p) {
					r.Arrived(p.kind, s.duties(n, name), now)
				}
			})
		}
		switch {
		case !c.Wanted || !d.Needs(c.Kind):
		case n.pieces[p]:
			arrived()
		case !d.Keeps(c.Kind) && s.r.IntN(2) == 0:
			n.update(name, func(r *Record, now Stamp) { r.Converted(c.Volume, now) })
		case s.holding(name) > 0:
			s.store(n, c.Volume, p, func() { s.start(n).then(arrived) })
		}
	}
}

// holding counts the nodes with a piece of the block. A shard counts as much as a copy.
func (s *sim) holding(name ids.BlockName) (nodes int) {
	for _, n := range s.nodes {
		if n.pieces[simPiece{name: name}] || n.pieces[simPiece{name, shard}] {
			nodes++
		}
	}
	return nodes
}

// confirm is a peer's part of a confirmation.
func (s *sim) confirm(n *simNode, v ids.Volume, p simPiece) bool {
	for tries := 0; s.restless && tries < 4 && !s.duties(n, p.name)(v).Keeps(p.kind); tries++ {
		s.newTable()
		n.knows = len(s.tables) - 1
	}
	if !s.duties(n, p.name)(v).Keeps(p.kind) || !n.pieces[p] {
		return false
	}
	if s.bug != confirmUnclaimed {
		n.update(p.name, func(r *Record, now Stamp) { r.Use(v, p.kind, n.protect(p), now) })
		n.harden()
	}
	return true
}

// fence adds the steps that take a fence and raise the collection number, by one or two at a time.
func (s *sim) fence(a *activity, vol *simVolume, began *Stamp, f *Fence) {
	raise := func() {
		if !vol.down && vol.collections < f.Until {
			vol.collections++
		}
	}
	a.then(func() {
		if !vol.down {
			*f = NewFence(*began, vol.collections)
		}
		switch s.bug {
		case shortFence:
			f.Until -= min(f.Until, 1)
		case fenceIgnoresUse:
			f.Began *= 1 << 20
		}
	}, raise, raise)
}

// release adds the steps that judge the claims that were seen, and drop pieces.
func (s *sim) release(a *activity, name ids.BlockName, seen *[]Claim, table *int, evidence func(Claim) Evidence) {
	n, unneeded, recoveries := a.node, []simPiece(nil), a.node.recoveries
	a.then(func() {
		clear(n.kept)
		s.changed = true
		n.update(name, func(r *Record, now Stamp) {
			for _, c := range *seen {
				if i, found := r.search(c.Volume, c.Kind); found && s.bug == judgeReread && c.Queued {
					c = r.Claims[i]
				}
				if !c.Queued || n.db.table != *table || n.recoveries != recoveries {
					continue
				}
				e := evidence(c)
				verdict := r.Judge(c, s.tables[*table].duty(n.id, c.Volume, name), e, now)
				if s.seen[fmt.Sprint("verdict ", verdict, " ", e.Referenced)]++; verdict == Released && (!r.Needed(c.Kind) || s.bug == dropShared) {
					unneeded = append(unneeded, simPiece{name, c.Kind})
				}
			}
			r.critical = r.critical && s.bug != releaseUnsynced
		})
	}, n.harden, func() {
		for _, p := range unneeded {
			if n.pieces[p] && n.recoveries == recoveries && (!n.kept[p] || s.bug == dropUnprotected) {
				delete(n.pieces, p)
				n.dropped, s.changed = append(n.dropped, p), true
			}
		}
		n.collecting = false
	})
}

// collect judges a volume's claims on one block.
func (s *sim) collect(n *simNode, v ids.Volume, name ids.BlockName) {
	if r := n.get(name); n.collecting || !slices.ContainsFunc(r.Of(v), func(c Claim) bool { return c.Queued }) {
		return
	}
	n.collecting = true
	a, vol, began := s.start(n), s.volumes[v], n.now()
	var fence Fence
	var seen []Claim
	var table int
	var answer simVolume
	s.fence(a, vol, &began, &fence)
	a.then(func() {
		s.adoptTable(n)
		r := n.get(name)
		seen, table = r.Of(v), n.db.table
	}, func() {
		if answer = (simVolume{refs: maps.Clone(vol.refs), collections: vol.collections, deleted: vol.deleted}); vol.down && !vol.deleted {
			seen = nil
		}
	})
	confirmed := true
	for i := range simLeast + 1 {
		a.then(func() {
			t := s.tables[table]
			if holders := t.holders[v][name[0]/64]; i < len(holders) && answer.refs[name] &&
				slices.ContainsFunc(seen, func(c Claim) bool { return c.Queued && !t.duty(n.id, v, name).Keeps(c.Kind) }) {
				confirmed = s.confirm(s.nodes[holders[i]], v, simPiece{name, t.duty(holders[i], v, name).Target}) && confirmed
			}
		})
	}
	s.release(a, name, &seen, &table, func(c Claim) Evidence {
		return Evidence{Referenced: answer.refs[name], Final: answer.deleted || fence.Covers(c, answer.collections), Confirmed: confirmed}
	})
}

// audit releases Unknown's claims on one block.
func (s *sim) audit(n *simNode, name ids.BlockName) {
	if r := n.get(name); n.collecting || len(r.Of(Unknown)) == 0 {
		return
	}
	n.collecting = true
	a, began, answered := s.start(n), n.now(), 0
	for v, vol := range s.volumes {
		var fence Fence
		var referenced bool
		if s.bug != auditUnfenced {
			s.fence(a, vol, &began, &fence)
		}
		a.then(func() {
			fenced := s.bug == auditUnfenced || fence.Began != 0 && vol.collections >= fence.Until
			if vol.deleted || vol.down && s.bug == auditSkipsDown {
				answered++
			} else if !vol.down && fenced {
				answered, referenced = answered+1, vol.refs[name]
			}
		}, func() {
			if referenced {
				n.update(name, func(r *Record, now Stamp) { r.Attribute(ids.Volume(v), now) })
			}
		})
	}
	var seen []Claim
	var table int
	a.then(func() {
		r := n.get(name)
		seen, table = r.Of(Unknown), n.db.table
	})
	s.release(a, name, &seen, &table, func(c Claim) Evidence { return Evidence{Final: answered == simVolumes && c.Used < began} })
}

func (s *sim) inventory(n *simNode, name ids.BlockName) {
	for _, k := range []erasure.Kind{{}, shard} {
		n.update(name, func(r *Record, now Stamp) {
			if n.pieces[simPiece{name, k}] {
				r.Found(k, now)
			} else {
				r.Lost(k, s.duties(n, name), now)
			}
		})
	}
}

// recover takes a volume back by some changes and collections. Deleted blocks return, and those that are no longer
// safe count as reported to the administrator. No other may be lost afterwards.
func (s *sim) recover(vol *simVolume) {
	s.seen["recovery"]++
	returned := map[ids.BlockName]bool{}
	for undo := s.r.IntN(4); undo > 0 && len(vol.journal) > vol.trimmed; undo-- {
		last := vol.journal[len(vol.journal)-1]
		vol.refs[last.name], returned[last.name], vol.journal = !last.added, !last.added, vol.journal[:len(vol.journal)-1]
		vol.recovered = true
	}
	if vol.collections -= min(vol.collections, s.r.Uint64N(4)); s.bug != numbersRepeat {
		vol.era++
		vol.collections = vol.era << 32
	}
	s.voidAnswers()
	for b := range simBlocks {
		if name := simName(b); returned[name] && s.check(0, name) < simLeast {
			s.seen["reported as lost"]++
			s.log(vol, name, false)
		}
	}
}

// check counts the nodes that have a piece of the block. Like unum recover, it claims each piece that it counts.
func (s *sim) check(v ids.Volume, name ids.BlockName) (nodes int) {
	for _, n := range s.nodes {
		found := false
		for _, k := range []erasure.Kind{{}, shard} {
			p, r := simPiece{name, k}, n.get(name)
			if found = found || n.pieces[p]; n.pieces[p] && !r.Protected(v, k) && s.bug != checkUnclaimed {
				n.update(name, func(r *Record, now Stamp) { r.Use(v, k, n.protect(p), now) })
			}
		}
		if n.harden(); found {
			nodes++
		}
	}
	return nodes
}

func (s *sim) voidAnswers() {
	for _, n := range s.nodes {
		if s.bug != answersSurvive {
			n.recoveries++
		}
	}
}

// simEvents are the things that can start, with their usual weights.
var simEvents = []struct {
	weight int
	do     func(s *sim, n *simNode, v ids.Volume, name ids.BlockName)
}{
	{50, func(s *sim, _ *simNode, v ids.Volume, name ids.BlockName) { s.write(v, name) }},
	{40, func(s *sim, _ *simNode, v ids.Volume, name ids.BlockName) {
		if !s.volumes[v].down {
			s.log(s.volumes[v], name, false)
		}
	}},
	{150, func(s *sim, n *simNode, v ids.Volume, _ ids.BlockName) { s.follow(n, v) }},
	{300, (*sim).collect},
	{80, func(s *sim, n *simNode, _ ids.Volume, name ids.BlockName) { s.audit(n, name) }},
	{100, func(s *sim, n *simNode, _ ids.Volume, name ids.BlockName) { s.repair(n, name) }},
	{20, func(s *sim, n *simNode, _ ids.Volume, name ids.BlockName) { s.inventory(n, name) }},
	{20, func(s *sim, n *simNode, _ ids.Volume, _ ids.BlockName) { s.crash(n) }},
	{10, func(_ *sim, n *simNode, _ ids.Volume, _ ids.BlockName) { n.sync() }},
	{20, func(_ *sim, n *simNode, _ ids.Volume, _ ids.BlockName) { n.copies = append(n.copies, n.db) }},
	{20, func(s *sim, _ *simNode, _ ids.Volume, _ ids.BlockName) { s.newTable() }},
	{60, func(s *sim, n *simNode, _ ids.Volume, _ ids.BlockName) { n.knows += s.r.IntN(len(s.tables) - n.knows) }},
	{20, func(s *sim, _ *simNode, v ids.Volume, _ ids.BlockName) { s.volumes[v].down = s.r.IntN(4) == 0 }},
	{5, func(s *sim, _ *simNode, v ids.Volume, _ ids.BlockName) {
		s.volumes[v].trimmed = len(s.volumes[v].journal)
	}},
	{10, func(s *sim, _ *simNode, _ ids.Volume, _ ids.BlockName) { s.recover(s.volumes[0]) }},
	{1, func(s *sim, _ *simNode, _ ids.Volume, _ ids.BlockName) {
		s.seen["deleted volume"]++
		s.volumes[1].deleted, s.volumes[1].refs = true, map[ids.BlockName]bool{}
	}},
}

// mix returns a function that starts something at random. Each seed has its own mix, in which some events are rare and
// others frequent, on one block or on all.
func (s *sim) mix() func() {
	var sums []int
	total := 0
	for _, e := range simEvents {
		total += e.weight * []int{1, 1, 16, 16, 64}[s.r.IntN(5)]
		sums = append(sums, total)
	}
	s.restless = s.r.IntN(3) == 0
	blocks := []int{1, 1, simBlocks}[s.r.IntN(3)]
	return func() {
		i, _ := slices.BinarySearch(sums, 1+s.r.IntN(total))
		simEvents[i].do(s, s.nodes[s.r.IntN(simNodes)], ids.Volume(s.r.IntN(simVolumes)), simName(s.r.IntN(blocks)))
	}
}

// protecting counts the nodes with a piece of the block that they cannot drop without asking the volume.
func (s *sim) protecting(v ids.Volume, name ids.BlockName) (nodes int) {
	for _, n := range s.nodes {
		r := n.get(name)
		if slices.ContainsFunc([]erasure.Kind{{}, shard}, func(k erasure.Kind) bool {
			return n.pieces[simPiece{name, k}] && (!r.Claimed(k) ||
				slices.ContainsFunc(r.Claims, func(c Claim) bool { return c.Kind == k && c.Used != 0 && (c.Volume == v || c.Volume == Unknown) }))
		}) {
			nodes++
		}
	}
	return nodes
}

func (s *sim) checkSafety() {
	for v, vol := range s.volumes {
		for b := 0; b < simBlocks && s.changed; b++ {
			if name := simName(b); vol.refs[name] && s.protecting(ids.Volume(v), name) < simLeast && s.failure == "" {
				s.failure = fmt.Sprintf("volume %d references block %d, which %d nodes keep for it", v, b, s.protecting(ids.Volume(v), name))
			}
		}
	}
	s.changed = false
}

// drain runs all activities to their ends.
func (s *sim) drain() {
	for s.advance() {
		s.checkSafety()
	}
}

// finish lets everything run to its end without faults, and without a routine comparison.
func (s *sim) finish() {
	s.restless = false
	s.drain()
	for _, vol := range s.volumes {
		vol.down = false
	}
	for _, n := range s.nodes {
		n.knows = len(s.tables) - 1
		s.adoptTable(n)
	}
	for range 4 {
		for _, n := range s.nodes {
			for v, vol := range s.volumes {
				for s.follow(n, ids.Volume(v)); ; s.follow(n, ids.Volume(v)) {
					if s.drain(); vol.deleted || n.db.positions[v].Cursor == vol.head() && len(n.db.positions[v].Owed) == 0 {
						break
					}
				}
			}
			for b := range simBlocks {
				name := simName(b)
				s.inventory(n, name)
				s.repair(n, name)
				s.drain()
				s.audit(n, name)
				for v := range ids.Volume(simVolumes) {
					s.drain()
					s.collect(n, v, name)
				}
				s.drain()
			}
		}
	}
	for _, n := range s.nodes {
		for b := range simBlocks {
			for _, k := range []erasure.Kind{{}, shard} {
				name, want, referenced := simName(b), false, false
				r := n.get(name)
				for v, vol := range s.volumes {
					// A reference that a recovery discarded before the node read it waits for the routine comparison.
					_, claimed := r.search(ids.Volume(v), k)
					want = want || (vol.refs[name] || vol.recovered && claimed) && s.duties(n, name)(ids.Volume(v)).Keeps(k)
					referenced = referenced || vol.refs[name]
				}
				// Such a reference may also have left a want for a block that all nodes have freed since.
				stored := want && (referenced || s.holding(name) > 0)
				if (n.pieces[simPiece{name, k}] != stored || r.Needed(k) != want) && s.failure == "" {
					s.failure = fmt.Sprintf("in the end, node %d has piece %v of block %d: %v, with %+v", n.id, k, b, n.pieces[simPiece{name, k}], r.Claims)
				}
			}
		}
	}
}

// open begins some runs in a situation that random events seldom reach.
func (s *sim) open() {
	name := simName(0)
	switch s.r.IntN(8) {
	case 0: // two nodes have tables that each designate the other
		s.log(s.volumes[0], name, true)
		for _, n := range s.nodes[:3] {
			n.pieces[simPiece{name: name}] = true
			n.update(name, func(r *Record, now Stamp) { r.Use(0, erasure.Kind{}, false, now) })
			n.sync()
		}
		for id, n := range s.nodes[:3] {
			s.newTable()
			n.knows = len(s.tables) - 1
			s.tables[n.knows].striped[0], s.tables[n.knows].holders[0][0] = false, []int{1 - id%2, 2}
			s.collect(n, 0, name)
		}
	case 1: // a node has lost the claim of a put whose reference is on its way
		s.write(0, name)
		for s.holding(name) < simLeast {
			s.advance()
		}
		for _, n := range s.nodes {
			if n.pieces[simPiece{name: name}] {
				s.crash(n)
				s.inventory(n, name)
				s.audit(n, name)
			}
		}
	case 2:
		s.openRare(name)
	}
}

func (s *sim) openRare(name ids.BlockName) {
	collectAll := func(v ids.Volume) {
		for _, n := range s.nodes {
			s.collect(n, v, name)
		}
	}
	switch s.r.IntN(3) {
	case 0: // a second claim is durable but not hardened, a put relies on it after a crash, and an earlier copy returns
		s.write(0, name)
		s.drain()
		for _, n := range s.nodes {
			n.harden()
			n.copies = append(n.copies, n.db)
			n.update(name, func(r *Record, now Stamp) { r.Use(1, erasure.Kind{}, n.protect(simPiece{name: name}), now) })
			n.sync()
			s.crash(n)
		}
		s.write(1, name)
		s.drain()
		for _, n := range s.nodes {
			s.crash(n)
		}
	case 1: // a reference is on its way while its block is collected and its volume recovered
		s.write(0, name)
		for s.holding(name) < simLeast {
			s.advance()
		}
		late := s.activities
		s.activities = nil
		collectAll(0)
		s.drain()
		s.recover(s.volumes[0])
		s.activities = late
	case 2: // a recovery undoes a deletion during its collection
		s.write(0, name)
		s.drain()
		s.log(s.volumes[0], name, false)
		collectAll(0)
		for range s.r.IntN(24) {
			s.advance()
		}
		s.recover(s.volumes[0])
	}
}

// simulate returns what went wrong in one run, or "".
func simulate(seed uint64, b bug, seen map[string]int) string {
	s := newSim(seed, b, seen)
	event, calm := s.mix(), 2<<s.r.IntN(3)
	s.open()
	for range simSteps {
		if s.r.IntN(calm) == 0 || !s.advance() {
			event()
		}
		if s.checkSafety(); s.failure != "" {
			return s.failure
		}
	}
	s.finish()
	return s.failure
}

func TestSimulation(t *testing.T) {
	seeds, seen := uint64(testenv.Pick(200, 10_000, 100_000)), map[string]int{}
	for seed := range seeds {
		if failure := simulate(seed, noBug, seen); failure != "" {
			t.Fatalf("seed %d: %s", seed, failure)
		}
	}
	t.Log(seen)
	verdict := func(v Verdict, referenced bool) string { return fmt.Sprint("verdict ", v, " ", referenced) }
	for _, what := range []string{"lost database", "restored database", "outdated database", "reference refused", "stale cursor", "recovery", "reported as lost", "deleted volume", verdict(Settled, true),
		verdict(Released, true), verdict(Released, false), verdict(AwaitFence, false), verdict(AwaitHolders, true), verdict(Outdated, false)} {
		if seen[what] == 0 {
			t.Errorf("never seen: %s", what)
		}
	}
}

func TestSimulationFindsPlantedBugs(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Storage)
	for _, b := range []bug{ackBeforeSync, ignoreStored, shortFence, fenceIgnoresUse, confirmUnclaimed, judgeReread, dropUnprotected, dropShared,
		releaseUnsynced, auditSkipsDown, auditUnfenced, cursorUnchecked, movedNotCompared, tentativeForgotten, restoreUnnoticed, startUncounted,
		numbersRepeat, answersSurvive, checkUnclaimed} {
		t.Run(string(b), func(t *testing.T) {
			for seed := range uint64(10_000) {
				if failure := simulate(seed, b, map[string]int{}); failure != "" && simulate(seed, noBug, map[string]int{}) == "" {
					t.Logf("seed %d: %s", seed, failure)
					return
				}
			}
			t.Error("no seed finds it")
		})
	}
}
