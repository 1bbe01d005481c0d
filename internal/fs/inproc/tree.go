package inproc

import (
	"context"
	"errors"
	"sync/atomic"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// Kernel is the cache of this node's mount. *fusefs.Mount implements it.
type Kernel interface {
	InvalidateInode(ino ids.Inode, off, length int64) (known bool, err error)
	AwaitWriteBacks(ctx context.Context, ino ids.Inode) error
	ExpireName(dir ids.Inode, name string) error
	ExpiresNames() bool
	Visit(dir ids.Inode, name string) error
}

// Tree accesses a vfs.Tree on behalf of one caller.
type Tree struct {
	backend vfs.Tree
	caller  vfs.Request
	kernel  *atomic.Pointer[Kernel] // shared with the results of As
}

// New returns a Tree whose caller is the daemon itself, as root.
func New(backend vfs.Tree) *Tree {
	return &Tree{backend: backend, caller: vfs.Request{InProcess: true}, kernel: new(atomic.Pointer[Kernel])}
}

// As returns a Tree that passes caller to the vfs.Tree. It checks no more permissions than t does.
func (t *Tree) As(caller vfs.Request) *Tree {
	caller.InProcess = true
	caller.Origin = nil // the Tree outlives the message that named the caller
	return &Tree{backend: t.backend, caller: caller, kernel: t.kernel}
}

// Over returns a Tree on a layer above t's backend. It has t's caller and invalidates the same kernel cache.
func (t *Tree) Over(layer vfs.Tree) *Tree {
	return &Tree{backend: layer, caller: t.caller, kernel: t.kernel}
}

// SetKernel sets the cache that is invalidated after each change.
func (t *Tree) SetKernel(k Kernel) { t.kernel.Store(&k) }

// Numbered returns the inode of which stat shows this number.
func Numbered(stIno uint64) ids.Inode { return ids.Inode(stIno).Shown() } // two change places

// noPages is the offset from which on no pages are forgotten.
const noPages = -1

// forget has the kernel forget the attributes of an inode, and n bytes of its pages from off on; 0 stands for all.
func (t *Tree) forget(ino ids.Inode, off, n int64) error {
	k := t.kernel.Load()
	if k == nil || ino == 0 {
		return nil
	}
	_, err := (*k).InvalidateInode(ino, off, n)
	return err
}

// collectPages has the kernel write back n bytes of a file's mapped pages from off on; 0 stands for all.
func (t *Tree) collectPages(ctx context.Context, ino ids.Inode, off, n int64) error {
	k := t.kernel.Load()
	if err := t.forget(ino, off, n); err != nil || k == nil {
		return err
	}
	return (*k).AwaitWriteBacks(vfs.WithAllPages(ctx), ino)
}

// NameChanged makes the kernel forget a name, the listing that has it, and the attributes of the inode that it
// led to. Only callers that have changed the name without this Tree need it.
func (t *Tree) NameChanged(dir ids.Inode, name string, was ids.Inode) error {
	err := errors.Join(t.forget(dir, 0, 0), t.forget(was, noPages, 0))
	if k := t.kernel.Load(); k != nil && (*k).ExpiresNames() { // otherwise the backend has waited for its timeout
		err = errors.Join(err, (*k).ExpireName(dir, name))
	}
	return err
}
