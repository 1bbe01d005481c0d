package inproc

import (
	"errors"
	"sync/atomic"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/client"
)

// Kernel is this node's, as fusefs.Mount has it.
type Kernel interface {
	InvalidateInode(ino ids.Inode, off, length int64) (known bool, err error)
	ExpireName(dir ids.Inode, name string) error
	ExpiresNames() bool
}

// Tree is all volumes, as the daemon uses them.
type Tree struct {
	venus  *client.Tree
	kernel atomic.Pointer[Kernel]
}

// New returns the way into v.
func New(v *client.Tree) *Tree { return &Tree{venus: v} }

// SetKernel tells who is to hear of changes.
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

// forgetName has the kernel forget a name and the listing that has it, and the attributes of what it led to.
func (t *Tree) forgetName(dir ids.Inode, name string, was ids.Inode) error {
	err := errors.Join(t.forget(dir, 0, 0), t.forget(was, noPages, 0))
	if k := t.kernel.Load(); k != nil && (*k).ExpiresNames() { // else none was promised
		err = errors.Join(err, (*k).ExpireName(dir, name))
	}
	return err
}
