package mounts

import (
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"path"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/auth/idmap"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/sys/beneath"
)

// The shared file system translates owners by the names of each node's accounts, but root's containers use plain
// numbers. A service therefore leaves a marker that belongs to its account. If a later start finds the marker under
// other numbers, so are the account's files, and it gives them back.

// OwnersPrefix begins the name of the directory with a volume's markers. A marker is a symbolic link that is named
// SERVICE,UID,GID,RANDOM, and whose text is the mounted part of the volume.
const OwnersPrefix = ".owners-"

// maxDepth bounds the nesting of the directories whose owners are restored.
const maxDepth = 512

// markers is what the earlier starts have left for one mount.
type markers struct {
	current bool      // one has the account's numbers
	shared  bool      // another service writes there, perhaps on a node where the present owners are right
	stale   []string  // those with other numbers
	back    idmap.Way // from these to the account's
}

var errInUse = errors.New("a replica on another node is using the volume, whose owner has another ID on this node; number the nodes' accounts alike, or keep the volume's services on one node")

// keepOwner restores the owner of v, which is the source of m, and keeps other nodes from changing it while the
// replica runs.
func (c *filler) keepOwner(store, v beneath.File, m jobstate.Mount) (err error) {
	if c.Owner.UID != 0 || c.Service == "" {
		return nil
	}
	dir, err := (&filler{Set: &Set{Store: c.Store}}).open(store, OwnersPrefix+m.Source, true)
	if err != nil {
		return err
	}
	defer dir.Close()
	users, err := c.beginStart(dir)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, beneath.PathError("unlock", dir.Path, users.endStart())) }()
	part, node := path.Join("/", m.Subpath), c.Node
	if !c.privileged { // its user is translated like the files, so even a repair on its own node could take them
		node = 0
	} else if !m.ReadOnly {
		if err := c.restoreOwner(dir, v, part, users); err != nil {
			return err
		}
	}
	return beneath.PathError("lock", dir.Path, users.add(part, node))
}

// restoreOwner gives a service's account its files in v. An interrupted call is completed by the next, on any node,
// because the new marker is made first and the old ones are removed last.
func (c *filler) restoreOwner(dir, v beneath.File, part string, users usage) error {
	account := c.Account
	if account.UID == 0 && c.model != nil { // the entry point probably continues as this user
		account = idmap.IDs{UID: c.model.Uid, GID: c.model.Gid}
	}
	found, err := c.readMarkers(dir, part, account)
	// Shared files are not repaired, but many entry points run chown themselves.
	if err == nil && !found.back.Empty() && (!found.shared || !found.current) {
		if used, err := users.elsewhere(part, c.Node); err != nil {
			return beneath.PathError("test the locks in", dir.Path, err)
		} else if used {
			return errInUse
		}
	}
	if err == nil && !found.current && !found.shared && !found.back.Empty() {
		// This needs its own pass: after the first change, the two accounts' files look alike.
		err = visitTree(v, 0, func(f beneath.File) error { return checkUnused(f, found.back) })
	}
	if err == nil && !found.current {
		name := c.markerPrefix(account) + rand.Text()
		if err = dir.Symlink(part, name); err == nil {
			err = dir.At(name).Chown(int(account.UID), int(account.GID))
		}
		err = beneath.PathError("write to", dir.Path, err)
	}
	if err != nil || found.shared || found.back.Empty() {
		return err
	}
	if err := visitTree(v, 0, func(f beneath.File) error { return renumber(f, found.back) }); err != nil {
		return err
	}
	for _, name := range found.stale {
		c.remove(dir, name)
	}
	return nil
}

func (s *Set) markerPrefix(account idmap.IDs) string {
	return fmt.Sprintf("%s,%d,%d,", s.Service, account.UID, account.GID)
}

func (s *Set) readMarkers(dir beneath.File, part string, account idmap.IDs) (markers, error) {
	found := markers{back: idmap.Way{{}, {}}}
	note := func(k idmap.Kind, shown, own uint32) {
		if shown != own && shown != 0 && own != 0 { // 0 is never translated, and an unfinished marker has it
			found.back[k][shown] = own
		}
	}
	err := eachChild(dir, func(f beneath.File) error {
		if f.Kind() != unix.S_IFLNK {
			return nil
		}
		text, err := f.Readlink()
		switch name := path.Base(f.Path); {
		case err != nil:
		case !strings.HasPrefix(name, s.Service+","):
			found.shared = found.shared || Within(text, part) || Within(part, text)
		case text != part, !strings.HasPrefix(name, s.markerPrefix(account)):
		case f.Uid == account.UID && f.Gid == account.GID:
			found.current = true
		default:
			found.stale = append(found.stale, name)
			note(idmap.User, f.Uid, account.UID)
			note(idmap.Group, f.Gid, account.GID)
		}
		return err
	})
	return found, err
}

// eachChild skips the files that disappear meanwhile.
func eachChild(dir beneath.File, do func(beneath.File) error) error {
	entries, err := readDir(dir)
	for _, e := range entries {
		f, err := dir.Child(e.Name())
		if err == nil {
			err = do(f)
			f.Close()
		}
		if err != nil && !errors.Is(err, fs.ErrNotExist) && !errors.Is(err, unix.ESTALE) {
			return err
		}
	}
	return err
}

// visitTree visits a tree. It follows no symbolic link.
func visitTree(dir beneath.File, depth int, do func(beneath.File) error) error {
	if err := do(dir); err != nil || !dir.IsDir() || depth == maxDepth {
		return err
	}
	return eachChild(dir, func(child beneath.File) error { return visitTree(child, depth+1, do) })
}

// checkUnused refuses a file that already has a number to which w leads. Two accounts would be merged for good.
func checkUnused(f beneath.File, w idmap.Way) error {
	for kind, id := range map[idmap.Kind]uint32{idmap.User: f.Uid, idmap.Group: f.Gid} {
		for from, to := range w[kind] {
			if id == to {
				return fmt.Errorf("on this node the container's ID %d appears as %d, and another ID appears as %[1]d in %[3]s; number the nodes' accounts alike", to, from, f.Path)
			}
		}
	}
	return nil
}

// renumber translates a file's owner and group.
func renumber(f beneath.File, w idmap.Way) error {
	if uid, gid := w.Of(idmap.User, f.Uid), w.Of(idmap.Group, f.Gid); uid != f.Uid || gid != f.Gid {
		err := f.Chown(int(uid), int(gid))
		if err == nil && f.Mode&(unix.S_ISUID|unix.S_ISGID) != 0 {
			err = f.Chmod(f.Mode & 0o7777)
		}
		if err != nil {
			return beneath.PathError("restore the owner of", f.Path, err)
		}
	}
	return nil
}
