package hostfs

import (
	"context"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
)

// noRPC is an endpoint for what asks nobody.
type noRPC struct{ RPC }

func (noRPC) Bulk(...string)              {}
func (noRPC) Keep(func() []ids.Node)      {}
func (noRPC) OnPeer(func(ids.Node, bool)) {}
func (noRPC) Handle(string, func(context.Context, ids.Node, []byte, []byte) (any, []byte, error)) {
}

// Two directories are exchanged there while they are looked up here, and the answers come
// late: each seems to be in the other.
func TestLateLookup(t *testing.T) {
	tree := New(Config{RPC: noRPC{}})
	look := func(in ids.Inode, name string, ino uint64) ids.Inode {
		return tree.named(in, 1, name, &answer{Is: identity{Ino: ino, Type: unix.S_IFDIR}}).Attr.Ino
	}
	a := look(1, "a", 10)
	b := look(a, "b", 11)
	if _, p, err := tree.at(b); err != nil || p.Path != "a/b" {
		t.Errorf("%+v, %v", p, err)
	}
	look(b, "a", 10)
	if _, p, err := tree.at(b); !errs.Has(err, errs.Stale) {
		t.Errorf("%+v, %v", p, err)
	}
}

// What the kernel has forgotten has its number again when it is looked up anew.
func TestSameNumber(t *testing.T) {
	tree := New(Config{RPC: noRPC{}})
	look := func(name string, ino uint64) ids.Inode {
		return tree.named(1, 1, name, &answer{Is: identity{Ino: ino}}).Attr.Ino
	}
	a := look("a", 10)
	tree.Forget(a, 1)
	b := look("b", 11)
	if again := look("link", 10); again != a || b == a {
		t.Errorf("%d is %d by another name; another file is %d", a, again, b)
	}
}
