package tx

import (
	"bytes"
	"syscall"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
)

// Guard is one element of the read set. Each compares the present with the base.
type Guard struct {
	// With Name, that name in Dir still leads to Ino, or is still absent if Ino is 0.
	Dir  ids.Inode
	Name string
	// Without Name, Ino still has a name, and keeps its mode, owner, group and both ACLs. A directory keeps its parent.
	Ino ids.Inode
	// Unchanged requires that nothing of Ino has changed but its access time.
	Unchanged bool
	// Unlocked requires that nobody holds a lock on Ino.
	Unlocked bool
	// Shared requires that nobody holds an exclusive lock on Ino.
	Shared bool
}

// check returns a *Conflict unless the guard holds.
func (g Guard) check(base, now meta.View) error {
	if g.Name != "" {
		return g.checkName(now)
	}
	was, err := base.GetAttr(g.Ino)
	if err != nil {
		return err
	}
	switch is, err := now.GetAttr(g.Ino); {
	case err != nil && !errs.Has(err, errs.NotFound):
		return err
	case is.Nlink == 0:
		return &Conflict{Ino: g.Ino, Reason: "it was removed meanwhile"}
	case is.Version == was.Version:
	case g.Unchanged && is.Mode&syscall.S_IFMT == syscall.S_IFDIR:
		return &Conflict{Ino: g.Ino, Reason: "the command has listed or used this whole directory, and it has changed meanwhile"}
	case g.Unchanged || is.Parent != was.Parent:
		return &Conflict{Ino: g.Ino, Reason: "it has changed meanwhile"}
	default:
		same, err := sameACLs(base, now, g.Ino)
		if err != nil {
			return err
		}
		if !same || is.Mode != was.Mode || is.Uid != was.Uid || is.Gid != was.Gid {
			return &Conflict{Ino: g.Ino, Reason: "its permissions have changed meanwhile"}
		}
	}
	if !g.Unlocked && !g.Shared {
		return nil
	}
	locks, err := now.Locks(g.Ino)
	for _, l := range locks {
		if g.Unlocked || l.Type == syscall.F_WRLCK {
			return &Conflict{Ino: g.Ino, Reason: "another process has locked it", locker: l.Session}
		}
	}
	return err
}

func (g Guard) checkName(now meta.View) error {
	how := "replaced"
	switch a, err := now.Lookup(g.Dir, g.Name); {
	case err != nil && !errs.Has(err, errs.NotFound):
		return err
	case a.Ino == g.Ino:
		return nil
	case a.Ino == 0:
		how = "removed"
	case g.Ino == 0:
		how = "created"
	}
	return &Conflict{Ino: g.Dir, Name: g.Name, Reason: "it was " + how + " meanwhile"}
}

func sameACLs(base, now meta.View, ino ids.Inode) (bool, error) {
	for _, name := range []string{meta.AccessList, meta.DefaultList} {
		var acls [2][]byte
		for i, v := range []meta.View{base, now} {
			var err error
			if acls[i], err = v.GetXattr(ino, name); err != nil && !errs.Has(err, errs.NoData) {
				return false, err
			}
		}
		if !bytes.Equal(acls[0], acls[1]) {
			return false, nil
		}
	}
	return true, nil
}
