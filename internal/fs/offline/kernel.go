package offline

import (
	"context"
	"maps"
	"slices"
	"sync"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/client"
	"github.com/unum-os/unum/internal/fs/fusefs"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/offline/localcopy"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// kernel presents the mount to the client, in the volumes' inode numbers. What the kernel caches of a disconnected
// volume comes from its local copy, and is none of the client's concern.
type kernel struct {
	client.Kernel
	t *Tree
}

func (k kernel) id(ino ids.Inode) (id ids.Inode, connected bool) {
	if v := k.t.of(ino); v != nil {
		return v.local.View.IDOf(ino), v.connected.current() != nil
	}
	return ino, true
}

// Node returns the number by which the kernel knows an inode of a volume.
func (t *Tree) Node(ino ids.Inode) ids.Inode {
	id, _ := kernel{t: t}.id(ino)
	return id
}

// Inode is the inverse of Node. It returns 0 for a file that the cluster does not have yet.
func (t *Tree) Inode(node ids.Inode) ids.Inode {
	if v := t.of(node); v != nil {
		return v.local.View.RemoteOf(node)
	}
	return node
}

// InvalidateInode implements client.Kernel.
func (k kernel) InvalidateInode(ino ids.Inode, off, length int64) (bool, error) {
	if id, ok := k.id(ino); ok {
		return k.Kernel.InvalidateInode(id, off, length)
	}
	return true, nil
}

// AwaitWriteBacks implements client.Kernel.
func (k kernel) AwaitWriteBacks(ctx context.Context, ino ids.Inode) error {
	if id, ok := k.id(ino); ok {
		return k.Kernel.AwaitWriteBacks(ctx, id)
	}
	return nil
}

// StorePages implements client.Kernel. It stores nothing, because the layer has handles that the client does not know.
func (kernel) StorePages(ids.Inode, uint64, [][]byte) error { return nil }

// Visit implements client.Kernel.
func (k kernel) Visit(dir ids.Inode, name string) error {
	if id, ok := k.id(dir); ok {
		return k.Kernel.Visit(id, name)
	}
	return nil
}

// Warm implements client.Kernel. The layer's listings have no attributes, so they would warm nothing.
func (k kernel) Warm(dirs []ids.Inode, entries uint64) error {
	if len(dirs) > 0 && k.t.of(dirs[0]) == nil { // all are in one volume
		return k.Kernel.Warm(dirs, entries)
	}
	return nil
}

// ExpireName implements client.Kernel.
func (k kernel) ExpireName(dir ids.Inode, name string) error {
	if id, ok := k.id(dir); ok {
		return k.Kernel.ExpireName(id, name)
	}
	return nil
}

// Refresh implements client.Kernel.
func (k kernel) Refresh(ctx context.Context, ino ids.Inode) (meta.Attr, error) {
	if id, ok := k.id(ino); ok {
		return k.Kernel.Refresh(ctx, id)
	}
	return meta.Attr{}, localcopy.ErrDisconnected
}

// CorrectSize implements client.Kernel.
func (k kernel) CorrectSize(ctx context.Context, ino ids.Inode, want uint64) (uint64, error) {
	if id, ok := k.id(ino); ok {
		return k.Kernel.CorrectSize(ctx, id, want)
	}
	return 0, localcopy.ErrDisconnected
}

// KnownSize implements client.Kernel.
func (k kernel) KnownSize(ino ids.Inode) (uint64, error) {
	if id, ok := k.id(ino); ok {
		return k.Kernel.KnownSize(id)
	}
	return 0, localcopy.ErrDisconnected
}

// OverstateSize implements client.Kernel. It spares the volumes with a local copy, whose reads may not reach the client.
func (k kernel) OverstateSize(ino ids.Inode, size uint64, threads []uint32) <-chan struct{} {
	if k.t.of(ino) != nil {
		return nil
	}
	return k.Kernel.OverstateSize(ino, size, threads)
}

// WakeFutexes implements client.Kernel.
func (k kernel) WakeFutexes(ino ids.Inode) {
	if id, ok := k.id(ino); ok {
		k.Kernel.WakeFutexes(id)
	}
}

// invalidate makes the kernel drop a node's attributes and, if pages is set, write back and drop its pages.
func (v *volume) invalidate(id ids.Inode, pages bool) {
	off := int64(-1)
	if pages {
		off = 0
	}
	if v.t.kernel != nil {
		if _, err := v.t.kernel.InvalidateInode(id, off, 0); err != nil {
			v.log.Warn("cannot invalidate the kernel's cache", "inode", uint64(id), "err", err)
		}
	}
}

// references counts the lookups that the front end holds, and the replies that the client does not wait for.
type references struct {
	memory *fusefs.Memory

	mu      sync.Mutex
	lookups map[ids.Inode]reference
	replies map[reply]int
}

type reference struct {
	count  uint64
	remote ids.Inode
	below  uint64 // lookups of remote in the client, which are returned with the last one
	slot   *fusefs.Slot
}

// put stores a node's reference. The caller holds r.mu.
func (r *references) put(id ids.Inode, ref reference) {
	if ref.slot == nil {
		ref.slot = r.memory.Take(slotReference, uint64(id))
	}
	ref.slot[referenceCount].Store(ref.count)
	ref.slot[referenceRemote].Store(uint64(ref.remote))
	ref.slot[referenceBelow].Store(ref.below)
	r.lookups[id] = ref
}

// known lists the nodes that the front end holds.
func (r *references) known() []ids.Inode {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Collect(maps.Keys(r.lookups))
}

// discard forgets all references of a volume that has retired.
func (r *references) discard() {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, ref := range r.lookups {
		r.memory.Free(ref.slot)
	}
	clear(r.lookups)
}

type reply struct {
	op vfs.Op
	id ids.Inode
}

// add counts lookups of a node, and one in the client unless remote is 0.
func (r *references) add(id ids.Inode, count uint64, remote ids.Inode) {
	r.mu.Lock()
	defer r.mu.Unlock()
	ref := r.lookups[id]
	if ref.count += count; remote != 0 {
		ref.remote, ref.below = remote, ref.below+1
	}
	r.put(id, ref)
}

func (r *references) get(id ids.Inode) reference {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.lookups[id]
}

// forget returns the lookups to forget in the client. Any excess dates from before the volume was managed.
func (r *references) forget(id ids.Inode, n uint64) (remote ids.Inode, below uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	ref, known := r.lookups[id]
	if !known {
		return id, n
	}
	if n < ref.count {
		ref.count -= n
		r.put(id, ref)
		return 0, 0
	}
	r.memory.Free(ref.slot)
	delete(r.lookups, id)
	return ref.remote, ref.below + n - ref.count
}

// detach returns all lookups to the client, because nodes may stand for other inodes now. It lists the nodes.
func (r *references) detach(c *client.Tree) []ids.Inode {
	r.mu.Lock()
	old := maps.Clone(r.lookups)
	for id, ref := range old {
		r.put(id, reference{count: ref.count, slot: ref.slot})
	}
	r.mu.Unlock()
	for _, ref := range old {
		if ref.below > 0 {
			c.Forget(ref.remote, ref.below)
		}
	}
	return slices.Collect(maps.Keys(old))
}

// answered records a read or write that the client has not seen.
func (r *references) answered(op vfs.Op, id ids.Inode) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.replies[reply{op, id}]++
}

// replied reports whether the reply was to such a request.
func (r *references) replied(op vfs.Op, id ids.Inode) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	k := reply{op, id}
	n := r.replies[k]
	if r.replies[k] = n - 1; n <= 1 {
		delete(r.replies, k)
	}
	return n > 0
}

// remote returns a node's number in the volume. If the kernel got the node from the local copy, the client
// learns of it now.
func (v *volume) remote(ctx context.Context, req vfs.Request, id ids.Inode) ids.Inode {
	remote := v.local.View.RemoteOf(id)
	if ref := v.refs.get(id); ref.count > 0 && ref.below == 0 && !req.InProcess && !req.Reentrant() {
		if _, err := v.t.below.Lookup(ctx, vfs.Request{}, remote, "."); err == nil { // otherwise the request fails too
			v.refs.add(id, 0, remote)
		}
	}
	return remote
}

// Forget implements vfs.Tree.
func (t *Tree) Forget(ino ids.Inode, n uint64) {
	if v := t.of(ino); v != nil {
		ino, n = v.refs.forget(ino, n)
	}
	if ino != 0 && n > 0 {
		t.below.Forget(ino, n)
	}
}

// Replied implements vfs.Tree. The client waits only for the replies to reads and writes.
func (t *Tree) Replied(op vfs.Op, ino ids.Inode) {
	if v := t.of(ino); v == nil {
		t.below.Replied(op, ino)
	} else if op != vfs.OpOther && !v.refs.replied(op, ino) {
		t.below.Replied(op, v.local.View.RemoteOf(ino))
	}
}

// Prune implements client.Kernel.
func (k kernel) Prune(inos []ids.Inode) error {
	var shown []ids.Inode
	for _, ino := range inos {
		if id, ok := k.id(ino); ok {
			shown = append(shown, id)
		}
	}
	return k.Kernel.Prune(shown)
}
