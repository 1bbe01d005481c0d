package client

import (
	"container/list"
	"sync"
)

const (
	// bulkFrom is the size in bytes from which an inode's cached extended attributes and link target count against bulkUpTo.
	// Smaller ones are bounded with the inodes.
	bulkFrom = 512
	// bulkUpTo is how many bytes of them the node caches.
	bulkUpTo = 16 << 20
	// xattrMemory is what a cached extended attribute takes beside its name and value.
	xattrMemory = 80
)

// bulkCache bounds the memory of large extended attributes and link targets. A sweep would come too late, because one
// inode can have a megabyte.
type bulkCache struct {
	mu      sync.Mutex // a leaf
	order   list.List  // of bulkEntry, the oldest first
	byInode map[*inode]*list.Element
	bytes   int // too high for the inodes that have lost their leases
}

type bulkEntry struct {
	in    *inode
	bytes int
}

// note counts what an inode has just cached, and makes room. The caller holds no inode's lock.
func (b *bulkCache) note(in *inode) {
	if bytes := in.bulk(); bytes >= bulkFrom {
		for _, old := range b.add(bulkEntry{in, bytes}) {
			old.dropBulk()
		}
	}
}

// add makes e the newest entry, and returns the inodes that no longer fit.
func (b *bulkCache) add(e bulkEntry) (out []*inode) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.byInode == nil {
		b.byInode = map[*inode]*list.Element{}
	}
	if old := b.byInode[e.in]; old != nil {
		b.remove(old)
	}
	b.byInode[e.in] = b.order.PushBack(e)
	for b.bytes += e.bytes; b.bytes > bulkUpTo; {
		out = append(out, b.remove(b.order.Front()))
	}
	return out
}

func (b *bulkCache) remove(at *list.Element) *inode {
	e := b.order.Remove(at).(bulkEntry)
	delete(b.byInode, e.in)
	b.bytes -= e.bytes
	return e.in
}

func (in *inode) bulk() int {
	in.mu.Lock()
	defer in.mu.Unlock()
	bytes := len(in.target)
	for name, v := range in.xattr.values {
		bytes += xattrMemory + len(name) + len(v)
	}
	return bytes
}

// dropBulk forgets the target and the extended attributes, unless the leader may not know them yet.
func (in *inode) dropBulk() {
	in.mu.Lock()
	defer in.mu.Unlock()
	if in.changes.Names() > 0 {
		return
	}
	if in.target = ""; len(in.xattr.values) > 0 {
		in.xattr.set(nil, nil)
		in.xattr.bare = false
		in.generation++
	}
}
