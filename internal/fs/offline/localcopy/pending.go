package localcopy

import (
	"cmp"
	"fmt"
	"iter"
	"maps"
	"slices"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/fs/meta"
)

// change is the base of a changed directory entry.
type change struct {
	Was   ids.Inode `cbor:"1,keyasint,omitempty"` // 0: the name was absent
	At    Tick      `cbor:"2,keyasint"`
	Tried []tried   `cbor:"3,keyasint,omitempty"` // tentative values, any of which the volume may have
	// Creation is set, together with a tentative value, if the volume may have a new inode of this machine under the name.
	Creation *creation `cbor:"4,keyasint,omitempty"`
}

type tried struct {
	_  struct{} `cbor:",toarray"`
	At Tick
	ID ids.Inode
}

// intent is a commit whose outcome is not known yet.
type intent struct {
	Number  uint64   `cbor:"1,keyasint"`
	Effects []effect `cbor:"2,keyasint"`
}

// pendingSet is the difference between the tree and the volume: the bases of the changed nodes and entries, and the
// commit that is about to move some of those bases. The changes are tentative while the Copy is connected.
type pendingSet struct {
	lost  func() bool // Remote.Lost
	store *store
	tree  *tree

	disconnected bool
	dirty        map[ids.Inode]*node // the nodes that have a base
	changes      map[Link]*change
	intent       *intent            // nil unless a commit awaits its outcome
	planned      map[ids.Inode]bool // the nodes that the intent or the push in progress refers to
	// committed is when the last commit's effects were applied. Names that were read earlier may lack them.
	committed Tick
}

func newPendingSet(s *store, t *tree, lost func() bool) *pendingSet {
	return &pendingSet{lost: lost, store: s, tree: t, dirty: map[ids.Inode]*node{}, changes: map[Link]*change{}}
}

func (p *pendingSet) loadState(disconnected bool, in *intent) {
	p.disconnected, p.intent, p.planned = disconnected, in, in.nodes()
}

// loadNode adds a stored node to the tree, and to the set if it has a base.
func (p *pendingSet) loadNode(data []byte) error {
	n := &node{}
	err := wire.Unmarshal(data, n)
	if p.tree.insert(n, n.Remote); n.Base != nil {
		p.dirty[n.ID] = n
	}
	return err
}

// loadEntry adds a stored entry to the tree, and to the set if it has a base. All nodes are loaded by then.
func (p *pendingSet) loadEntry(l Link, data []byte) error {
	var e entryRecord
	if err := wire.Unmarshal(data, &e); err != nil {
		return err
	}
	missing := func(id ids.Inode) bool { return id != 0 && p.tree.node(id) == nil }
	if p.tree.node(l.Dir) == nil || missing(e.ID) || e.Change != nil && missing(e.Change.Was) {
		return fmt.Errorf("entry %q of directory %d refers to a missing inode", l.Name, l.Dir)
	}
	if p.tree.setEntry(l, p.tree.node(e.ID)); e.Change != nil {
		p.changes[l] = e.Change
		p.tree.node(l.Dir).setChanged(l.Name, true)
		if was := p.tree.node(e.Change.Was); was != nil {
			was.former = append(was.former, l)
		}
	}
	return nil
}

// entryRecord returns what is stored for a name.
func (p *pendingSet) entryRecord(l Link) entryRecord {
	return entryRecord{idOf(p.tree.at(l)), p.changes[l]}
}

// changeAt returns the base of an entry, or nil if the entry is unchanged.
func (p *pendingSet) changeAt(l Link) *change { return p.changes[l] }

// allChanges yields the changed entries with their bases, in no order.
func (p *pendingSet) allChanges() iter.Seq2[Link, *change] { return maps.All(p.changes) }

// allDirty yields the nodes that have a base, in no order.
func (p *pendingSet) allDirty() iter.Seq[*node] { return maps.Values(p.dirty) }

func (p *pendingSet) isDisconnected() bool { return p.disconnected }

// disconnect makes the tentative changes pending ones. A file that lacks one of its tentative changes becomes lost.
func (p *pendingSet) disconnect() {
	p.disconnected = true
	p.store.markHeader()
	for _, n := range p.dirty {
		n.Lost, n.gap = n.Lost || n.gap != 0, 0
		n.Flushed, n.flushing = nil, nil
		p.tree.markUnsaved(n)
	}
}

// connect makes further changes tentative. The set must be clean.
func (p *pendingSet) connect() {
	p.disconnected = false
	p.store.markHeader()
	for _, n := range p.tree.all() {
		if n.Lost { // the client reports the loss from now on
			n.Lost = false
			p.tree.markUnsaved(n)
		}
	}
}

// clean reports whether nothing is pending or tentative, and no commit awaits its outcome.
func (p *pendingSet) clean() bool { return len(p.dirty)+len(p.changes) == 0 && p.intent == nil }

// connected reports whether the volume has, or will have, all tentative changes.
func (p *pendingSet) connected() bool { return !p.disconnected && !p.lost() }

// pinBase gives a node its present version as its base, unless it has one. It is called before the node or one of its
// names changes.
func (p *pendingSet) pinBase(n *node) {
	if n.Base == nil {
		p.tree.seal(n)
		base := n.Cur
		n.Base, p.dirty[n.ID] = &base, n
		p.tree.markUnsaved(n)
	}
}

// dropBase declares that the volume has the node's current version.
func (p *pendingSet) dropBase(n *node) {
	n.Base, n.Stamps, n.Unstamped, n.Born, n.gap = nil, nil, nil, 0, 0
	n.Flushed, n.flushing = nil, nil
	delete(p.dirty, n.ID)
	p.tree.markUnsaved(n)
}

// setOwnBase replaces the base by a state that this machine has produced. Extended attributes that were never cached must
// not look removed.
func (p *pendingSet) setOwnBase(n *node, base version) {
	for name := range base.Xattrs {
		_, had := n.Base.Xattrs[name]
		if _, has := n.Cur.Xattrs[name]; !had && !has {
			base.Xattrs = withXattr(base.Xattrs, name, nil, false)
		}
	}
	*n.Base = base
}

// was returns the node that a name is presumed to lead to in the volume, or nil.
func (p *pendingSet) was(l Link) *node {
	if c := p.changes[l]; c != nil {
		return p.tree.node(c.Was)
	}
	return p.tree.at(l)
}

// setBase says that a name leads to was in the volume. The entry counts as changed if it leads elsewhere here.
func (p *pendingSet) setBase(l Link, was *node, tries []tried) {
	d, c := p.tree.node(l.Dir), p.changes[l]
	if c == nil {
		c = &change{At: p.tree.tick()}
		p.changes[l] = c
		d.setChanged(l.Name, true)
	} else if old := p.tree.node(c.Was); old != nil {
		old.former = without(old.former, l)
	}
	p.store.markEntry(l)
	now := p.tree.at(l)
	if was == now && len(tries) == 0 {
		delete(p.changes, l)
		d.setChanged(l.Name, false)
		return
	}
	if c.Was, c.Tried = idOf(was), tries; len(tries) == 0 {
		c.Creation = nil
	}
	if was != nil {
		p.pinBase(was)
		was.former = append(was.former, l)
	}
	if now != nil {
		p.pinBase(now)
	}
}

// addTried says that a name may lead to n in the volume.
func (p *pendingSet) addTried(l Link, n *node) {
	var tries []tried
	if c := p.changes[l]; c != nil {
		tries = c.Tried
	}
	p.setBase(l, p.was(l), append(tries, tried{At: p.tree.tick(), ID: idOf(n)}))
}

// find returns the node that a name leads to, or nil if the name is known to be absent.
func (p *pendingSet) find(l Link) (*node, error) {
	d, err := p.tree.use(l.Dir)
	switch {
	case err != nil:
		return nil, err
	case !d.isDir():
		return nil, errs.NotDir.Err()
	case !d.alive():
		return nil, errs.NotFound.Err()
	case len(l.Name) > meta.MaxName:
		return nil, errs.TooLong.Err()
	}
	n := d.entries[l.Name]
	if n == nil && !d.Complete && p.changes[l] == nil && p.disconnected { // Follow has looked the name up
		return nil, MissError{d.ID}
	}
	return n, nil
}

// additions returns the node's names that the volume lacks.
func (p *pendingSet) additions(n *node) []Link {
	return slices.DeleteFunc(slices.Clone(n.names), func(l Link) bool { return p.was(l) == n })
}

// displaced reports whether another node has taken one of n's names on this machine.
func (p *pendingSet) displaced(n *node) bool {
	return slices.ContainsFunc(n.former, func(l Link) bool { return p.tree.at(l) != nil })
}

// losesName reports whether sending the changes removes or replaces a name of n, rather than moving it.
func (p *pendingSet) losesName(n *node) bool {
	return len(n.former) > len(p.additions(n)) || p.displaced(n)
}

// changedLinks returns the changed entries, oldest first.
func (p *pendingSet) changedLinks() []Link {
	return slices.SortedFunc(maps.Keys(p.changes), func(a, b Link) int { return cmp.Compare(p.changes[a].At, p.changes[b].At) })
}

// dirtyNodes returns the nodes that have a base, oldest first.
func (p *pendingSet) dirtyNodes() []*node {
	return slices.SortedFunc(maps.Values(p.dirty), func(a, b *node) int { return cmp.Or(cmp.Compare(a.Touched, b.Touched), cmp.Compare(a.ID, b.ID)) })
}

// inUse reports whether a change, a program or a push needs a node.
func (p *pendingSet) inUse(n *node) bool {
	return n.Base != nil || n.opens+n.following+n.changing > 0 || p.planned[n.ID]
}

// confirm moves the bases past the tentative changes up to a Tick, which are durable in the volume.
func (p *pendingSet) confirm(until Tick) {
	for l, c := range p.changes {
		was, tries := c.Was, c.Tried
		for len(tries) > 0 && tries[0].At <= until {
			was, tries = tries[0].ID, tries[1:]
		}
		p.setBase(l, p.tree.node(was), tries)
	}
	for _, n := range p.dirty {
		if n.Touched <= until && len(n.former)+len(p.additions(n)) == 0 {
			p.dropBase(n)
			continue
		}
		n.confirmVersion(until)
		if n.Born <= until {
			n.Born = 0
		}
		if n.gap <= until {
			n.gap = 0
		}
		for len(n.Stamps) > 1 && n.Stamps[1].At <= until {
			n.Stamps = n.Stamps[1:]
		}
		p.tree.markUnsaved(n)
	}
}

// noCommitSince reports whether no commit can have changed names after a Tick.
func (p *pendingSet) noCommitSince(since Tick) bool { return p.intent == nil && p.committed <= since }

// endIntent records the outcome of the commit that was sent last. If it was applied, its effects become the new bases.
func (p *pendingSet) endIntent(applied bool, results []meta.Result) {
	effects := p.intent.Effects
	p.intent, p.committed = nil, p.tree.tick()
	p.store.markHeader()
	if !applied {
		return
	}
	attrs := map[ids.Inode]meta.Attr{}
	for _, r := range results {
		for _, a := range r.Attrs {
			attrs[a.Ino] = a
		}
	}
	for _, e := range effects {
		n := p.tree.node(e.ID)
		if e.At != nil {
			p.setBase(*e.At, n, nil)
			continue
		}
		p.pinBase(n)
		p.tree.touch(n)
		b, old := &n.Base.Attr, n.Base.Attr
		a, known := attrs[e.Remote]
		if n.Remote == 0 {
			p.tree.bind(n, e.Remote)
			old.Btime = a.Btime
		}
		if e.Sent != nil {
			*n.Base = *e.Sent
		}
		b.Ctime, b.Btime = unknownCtime, old.Btime
		if known && (e.Guarded || a.Mtime == old.Mtime && a.Size == old.Size && n.Base.Data == nil) || known && n.isDir() {
			b.Ctime, b.Nlink = a.Ctime, a.Nlink
		}
	}
}

// confirmVersion records how far a node that has changed again is durable in the volume.
func (n *node) confirmVersion(until Tick) {
	for ; len(n.flushing) > 0 && n.flushing[0].at <= until; n.flushing = n.flushing[1:] {
		n.Flushed = new(n.flushing[0].version)
	}
}

func (in *intent) nodes() map[ids.Inode]bool {
	set := map[ids.Inode]bool{}
	if in != nil {
		addNodes(set, in.Effects)
	}
	return set
}

func addNodes(set map[ids.Inode]bool, effects []effect) {
	for _, e := range effects {
		if set[e.ID] = true; e.At != nil {
			set[e.At.Dir] = true
		}
	}
}

// openIntent returns the commit that awaits its outcome, or nil.
func (p *pendingSet) openIntent() *intent { return p.intent }

// beginIntent records a commit that is about to be sent. The caller syncs the Copy before it sends the commit.
func (p *pendingSet) beginIntent(in *intent) {
	p.intent = in
	p.store.markHeader()
}

// dropIntent forgets the commit that awaits its outcome, and the plan.
func (p *pendingSet) dropIntent() {
	p.intent, p.planned = nil, map[ids.Inode]bool{}
	p.store.markHeader()
}

// addToPlan keeps the nodes of effects, and their bases, until endPlan.
func (p *pendingSet) addToPlan(effects []effect) { addNodes(p.planned, effects) }

// endPlan releases the planned nodes, except those of a commit that still awaits its outcome.
func (p *pendingSet) endPlan() { p.planned = p.intent.nodes() }

func (p *pendingSet) isPlanned(id ids.Inode) bool { return p.planned[id] }

// markContent protects the content that the intent has sent from a sweep.
func (p *pendingSet) markContent(mark func(*content)) {
	if p.intent != nil {
		for _, e := range p.intent.Effects {
			if e.Sent != nil {
				mark(e.Sent.Data)
			}
		}
	}
}
