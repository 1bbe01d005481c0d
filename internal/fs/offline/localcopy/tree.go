package localcopy

import (
	"iter"
	"maps"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/unum-os/unum/internal/base/ids"
)

// Tick orders the events of a Copy.
type Tick uint64

// localIDs marks the IDs that this machine allocates. A volume would need 2^39 creations to reach them.
const localIDs ids.Inode = 0x80_0000_0000

// maxDepth bounds walks up the tree that may meet a cycle of outdated names.
const maxDepth = 4096

// useSaved is the precision with which a node's last use is stored, so that reading writes little.
const useSaved = time.Minute

// tree is the cached nodes and their names, as programs see them. It knows nothing of their bases, and applies no rules:
// the parts above it decide what may change. It schedules whatever it changes for saving.
type tree struct {
	volume ids.Volume
	now    func() time.Time
	store  *store
	chunks *chunkStore

	lastTick Tick
	nodes    map[ids.Inode]*node // by ID
	byRemote map[ids.Inode]*node // by the volume's inode number
	buffered map[*node]bool      // the nodes that have buffers
	buffers  int                 // how many buffers were created since the last sealAll
}

func newTree(s *store, chunks *chunkStore, volume ids.Volume, now func() time.Time) *tree {
	return &tree{volume: volume, now: now, store: s, chunks: chunks,
		nodes: map[ids.Inode]*node{}, byRemote: map[ids.Inode]*node{}, buffered: map[*node]bool{}}
}

// node returns the node with an ID, or nil.
func (t *tree) node(id ids.Inode) *node { return t.nodes[id] }

// remoteNode returns the node that stands for an inode of the volume, or nil.
func (t *tree) remoteNode(remote ids.Inode) *node { return t.byRemote[remote] }

// all yields the nodes with their IDs, in no order.
func (t *tree) all() iter.Seq2[ids.Inode, *node] { return maps.All(t.nodes) }

func (t *tree) size() int { return len(t.nodes) }

// root returns the ID of the volume's top directory.
func (t *tree) root() ids.Inode { return t.volume.Root() }

// inVolume reports whether an inode belongs to this volume.
func (t *tree) inVolume(ino ids.Inode) bool { return ino.Volume() == t.volume }

// insert adds a node that has its ID.
func (t *tree) insert(n *node, remote ids.Inode) {
	t.nodes[n.ID] = n
	t.bind(n, remote)
}

// remove deletes a node that nothing refers to, with its entries and its content.
func (t *tree) remove(n *node) {
	for name := range n.entries {
		t.setEntry(Link{n.ID, name}, nil)
	}
	t.bind(n, 0)
	t.setData(n, nil)
	delete(t.nodes, n.ID)
}

func (t *tree) loadTick(last Tick) { t.lastTick = last }

// currentTick returns the latest result of tick.
func (t *tree) currentTick() Tick { return t.lastTick }

// tick returns a Tick that is later than all earlier ones.
func (t *tree) tick() Tick {
	t.lastTick++
	return t.lastTick
}

// add creates a node without a name. It gets the volume's number as its ID, if that is free.
func (t *tree) add(remote ids.Inode, v version) *node {
	n := &node{ID: remote, Cur: v, Used: t.now().UnixNano()}
	if remote == 0 || t.nodes[remote] != nil {
		n.ID = (t.root() | localIDs) + ids.Inode(t.tick())
	}
	t.insert(n, remote)
	return n
}

// bind says which inode of the volume the node stands for.
func (t *tree) bind(n *node, remote ids.Inode) {
	if t.byRemote[n.Remote] == n {
		delete(t.byRemote, n.Remote)
	}
	if n.Remote, n.tenure, n.stale = remote, 0, false; remote != 0 {
		t.byRemote[remote] = n
	}
	t.markUnsaved(n)
}

// markUnsaved schedules a node for saving.
func (t *tree) markUnsaved(n *node) { t.store.markNode(n.ID) }

// touch records that a node or its entries have changed, which outdates the observations that are in progress.
func (t *tree) touch(n *node) {
	n.Touched = t.tick()
	t.markUnsaved(n)
}

// use returns a node and records its use.
func (t *tree) use(id ids.Inode) (*node, error) {
	n := t.nodes[id]
	if n == nil {
		return nil, MissError{id}
	}
	now := t.now().UnixNano()
	if now/int64(useSaved) != n.Used/int64(useSaved) {
		t.store.markHint(n.ID)
	}
	n.Used = now
	return n, nil
}

// at returns the node that a name leads to, or nil.
func (t *tree) at(l Link) *node {
	if d := t.nodes[l.Dir]; d != nil {
		return d.entries[l.Name]
	}
	return nil
}

// setEntry makes a name lead to n, or nowhere, without recording a change.
func (t *tree) setEntry(l Link, n *node) {
	d := t.nodes[l.Dir]
	if old := d.entries[l.Name]; old != nil {
		old.names = without(old.names, l)
		delete(d.entries, l.Name)
	}
	if n != nil {
		if d.entries == nil {
			d.entries = map[string]*node{}
		}
		d.entries[l.Name], n.names, n.Last = n, append(n.names, l), l
		t.markUnsaved(n)
	}
	t.store.markEntry(l)
}

// parent returns the directory of a node's first name, or nil.
func (t *tree) parent(n *node) *node {
	if len(n.names) == 0 {
		return nil
	}
	return t.nodes[n.names[0].Dir]
}

// within reports whether d is top or lies below it.
func (t *tree) within(d, top *node) bool {
	for d != nil && d != top {
		d = t.parent(d)
	}
	return d != nil
}

// path returns the path of a name within the volume, using the last names of removed directories.
func (t *tree) path(l Link) string {
	p := l.Name
	for range maxDepth {
		d := t.nodes[l.Dir]
		if d == nil || d.ID == t.root() {
			break
		}
		l = d.name()
		p = path.Join(l.Name, p)
	}
	return "/" + p
}

// foreign reports whether a node is the root of another volume.
func (t *tree) foreign(n *node) bool { return !t.inVolume(n.ID) }

// workingTree returns the directory that has a repository and the files that it tracks.
func (t *tree) workingTree(top *node) *node {
	if len(top.names) > 0 && strings.HasPrefix(top.name().Name, ".") { // as in .git and .hg
		return t.parent(top)
	}
	return top
}

// buffer returns a chunk of an edited node for changing.
func (t *tree) buffer(n *node, i int) ([]byte, error) {
	if b, ok := n.buffers[i]; ok {
		return b, nil
	}
	b := make([]byte, t.chunks.length(n.Cur.Data.chunk(i)))
	if _, err := t.chunks.read(n.Cur.Data, nil, b, uint64(i)*chunkSize); err != nil {
		return nil, err
	}
	n.buffers[i] = b
	t.buffers++
	return b, nil
}

// setData replaces a node's content, including its buffers.
func (t *tree) setData(n *node, c *content) {
	n.Cur.Data, n.buffers = c, nil
	delete(t.buffered, n)
	t.markUnsaved(n)
}

// seal stores a node's buffers. Its content may be shared afterwards.
func (t *tree) seal(n *node) {
	if n.buffers == nil {
		return
	}
	c := n.Cur.Data
	for _, i := range slices.Sorted(maps.Keys(n.buffers)) {
		c.Chunks = append(c.Chunks, make([]uint64, max(i+1-len(c.Chunks), 0))...)
		c.Chunks[i] = t.chunks.putChunk(n.buffers[i])
	}
	t.setData(n, c)
}

// sealAll stores the buffers of all nodes.
func (t *tree) sealAll() {
	for n := range t.buffered {
		t.seal(n)
	}
	t.buffers = 0
}

// unshare gives a node its own list of chunks, so that a change of its content leaves its other versions alone.
func (t *tree) unshare(n *node) {
	if n.buffers == nil {
		n.Cur.Data = &content{n.Cur.Data.Size, slices.Clone(n.Cur.Data.Chunks)}
		n.buffers, t.buffered[n] = map[int][]byte{}, true
	}
}

// limitBuffers stores all buffers if they take too much memory.
func (t *tree) limitBuffers() {
	if t.buffers > maxBuffers {
		t.sealAll()
	}
}
