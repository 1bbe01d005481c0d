package server

import (
	"iter"
	"slices"

	"github.com/cockroachdb/pebble/v2"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
)

// State reads the volume's applied state on this node. Every read is of one
// moment.
type State struct {
	db    pebble.Reader
	space meta.Space
}

// NewState returns the state of space in db, which is a database or a snapshot.
func NewState(db pebble.Reader, space meta.Space) State { return State{db, space} }

// read calls f with a view of this moment.
func read[R any](s State, f func(v meta.View) (R, error)) (R, error) {
	db, changes := s.db.(*pebble.DB)
	if !changes {
		return f(meta.NewView(s.db, s.space))
	}
	snap := db.NewSnapshot()
	r, err := f(meta.NewView(snap, s.space))
	if cerr := snap.Close(); err == nil {
		err = cerr
	}
	return r, err
}

// GetAttr returns the attributes of an inode.
func (s State) GetAttr(ino ids.Inode) (meta.Attr, error) {
	return meta.NewView(s.db, s.space).GetAttr(ino) // one key
}

// under returns the attributes of an inode under a grant that has just been given,
// and has the grant say what there is of extended ones.
func (s State) under(ino ids.Inode, g *Grant) (a meta.Attr, err error) {
	a, g.Bare, g.Caps, err = meta.NewView(s.db, s.space).Look(ino)
	return a, err
}

// named is under for an inode that was found by name: NotFound if the name leads to
// it no more.
func (s State) named(parent ids.Inode, name string, g *Grant) (meta.Attr, error) {
	return read(s, func(v meta.View) (meta.Attr, error) {
		a, err := v.Lookup(parent, name)
		if err == nil && a.Ino != g.Ino {
			err = errs.NotFound.Err()
		}
		if err == nil {
			a, g.Bare, g.Caps, err = v.Look(g.Ino)
		}
		return a, err
	})
}

// Lookup returns the attributes of what a name leads to.
func (s State) Lookup(parent ids.Inode, name string) (meta.Attr, error) {
	return read(s, func(v meta.View) (meta.Attr, error) { return v.Lookup(parent, name) })
}

// listing is a page of a directory with its attributes at the same moment.
type listing struct {
	attr    meta.Attr
	entries []meta.Dirent
}

func (s State) list(dir ids.Inode, after string, limit int) (listing, error) {
	return read(s, func(v meta.View) (l listing, err error) {
		if l.attr, err = v.GetAttr(dir); err == nil {
			l.entries, err = v.ReadDir(dir, after, limit)
		}
		return l, err
	})
}

// extents returns a page of a file's extents.
func (s State) extents(ino ids.Inode, from uint64, limit int) (ExtentsReply, error) {
	return read(s, func(v meta.View) (r ExtentsReply, err error) {
		r.Extents, r.More, err = v.Extents(ino, from, limit, extentPage)
		return r, err
	})
}

// inside returns files of which content lies inside the metadata: see meta.View.Inside.
func (s State) inside(from ids.Inode, limit int) (inos []ids.Inode, next ids.Inode, err error) {
	_, err = read(s, func(v meta.View) (_ struct{}, err error) {
		inos, next, err = v.Inside(from, limit)
		return struct{}{}, err
	})
	return inos, next, err
}

// lies returns a page of a file's extents, and its attributes at the same moment.
func (s State) lies(ino ids.Inode, from uint64) (a meta.Attr, r ExtentsReply, err error) {
	r, err = read(s, func(v meta.View) (r ExtentsReply, err error) {
		if a, err = v.GetAttr(ino); err == nil {
			r.Extents, r.More, err = v.Extents(ino, from, maxExtents, extentPage)
		}
		return r, err
	})
	return a, r, err
}

func (s State) readlink(ino ids.Inode) (string, error) {
	return read(s, func(v meta.View) (string, error) { return v.Readlink(ino) })
}

// xattrs returns all extended attributes of an inode, sorted by name.
func (s State) xattrs(ino ids.Inode) (XattrsReply, error) {
	return read(s, func(v meta.View) (XattrsReply, error) { return xattrsOf(v, ino) })
}

func xattrsOf(v meta.View, ino ids.Inode) (r XattrsReply, err error) {
	if r.Names, err = v.ListXattr(ino); err != nil {
		return r, err
	}
	r.Values = make([][]byte, len(r.Names))
	for i, n := range r.Names {
		if r.Values[i], err = v.GetXattr(ino, n); err != nil {
			return r, err
		}
	}
	return r, nil
}

// maxXattrs is how many bytes the values of an inode's extended attributes may have
// together: they are one answer.
const maxXattrs = 1 << 20

// xattrsFit refuses operations that would exceed maxXattrs.
func (s State) xattrsFit(ops iter.Seq[meta.Op]) error {
	sizes, total := map[ids.Inode]map[string]int{}, map[ids.Inode]int{}
	for op := range ops {
		size := 0
		if op.Kind == meta.OpSetXattr {
			size = len(op.Value)
		} else if op.Kind != meta.OpRemoveXattr {
			continue
		}
		if sizes[op.Ino] == nil {
			sizes[op.Ino] = map[string]int{}
			r, _ := s.xattrs(op.Ino) // the inode is new, or the state machine reports the error
			for j, v := range r.Values {
				sizes[op.Ino][r.Names[j]] = len(v)
				total[op.Ino] += len(v)
			}
		}
		total[op.Ino] += size - sizes[op.Ino][op.Name]
		sizes[op.Ino][op.Name] = size
		if n := total[op.Ino]; n > maxXattrs && size > 0 {
			return errs.E(errs.NoSpace, "set attribute", op.Name, "inode %d would have %d bytes of extended attributes, limit %d", op.Ino, n, maxXattrs)
		}
	}
	return nil
}

func (s State) getLock(ino ids.Inode, want meta.Lock) (meta.Lock, error) {
	return read(s, func(v meta.View) (meta.Lock, error) { return v.GetLock(ino, want) })
}

func (s State) locks(ino ids.Inode) ([]meta.Lock, error) {
	return read(s, func(v meta.View) ([]meta.Lock, error) { return v.Locks(ino) })
}

// owns reports whether the owner of k has a lock of its kind on ino.
func (s State) owns(ino ids.Inode, k meta.Lock) (bool, error) {
	locks, err := s.locks(ino)
	return slices.ContainsFunc(locks, func(l meta.Lock) bool {
		return l.Kind == k.Kind && l.Session == k.Session && l.Owner == k.Owner
	}), err
}

func (s State) lockingDomains() ([]meta.Domain, error) {
	return read(s, func(v meta.View) ([]meta.Domain, error) { return v.LockingDomains() })
}

func (s State) sessions() ([]meta.SessionInfo, error) {
	return read(s, func(v meta.View) ([]meta.SessionInfo, error) { return v.Sessions() })
}

// orphans returns the inodes without a name that a session keeps.
func (s State) orphans(id ids.Session) ([]ids.Inode, error) {
	return read(s, func(v meta.View) ([]ids.Inode, error) { return v.Orphans(id) })
}

// keeps reports whether a session has locks or keeps inodes without a name.
func (s State) keeps(id ids.Session) (bool, error) {
	return read(s, func(v meta.View) (bool, error) { return v.Keeps(id) })
}

// reach returns the reach that the log has, and the first number that no inode has.
func (s State) reach() (r meta.Reach, next ids.Inode, err error) {
	return meta.NewView(s.db, s.space).Reach()
}

// snapshotNamed returns class NotFound also for a snapshot that is being dropped.
func (s State) snapshotNamed(name string) (meta.Snapshot, error) {
	return read(s, func(v meta.View) (meta.Snapshot, error) {
		x, ok, err := v.SnapshotNamed(name)
		if err == nil && !ok {
			err = errs.E(errs.NotFound, "", "", "there is no snapshot %s", name)
		}
		return x, err
	})
}

// dropping returns the snapshots that are being dropped.
func (s State) dropping() ([]meta.Snapshot, error) {
	return read(s, func(v meta.View) ([]meta.Snapshot, error) { return v.Dropping() })
}

// totals returns the usage as clients learn it: with the overhead among the bytes, which they compare with the quota.
func (s State) totals() (meta.Usage, error) {
	u, err := read(s, meta.View.Stat)
	u.Bytes, u.Overhead = u.Charged(), 0
	return u, err
}

func (s State) losses(id ids.Session) (map[ids.Inode]meta.Loss, error) {
	return read(s, func(v meta.View) (map[ids.Inode]meta.Loss, error) { return v.Losses(id) })
}

func (s State) fences(n ids.Node) (meta.Fences, error) { return meta.NewView(s.db, s.space).Fences(n) }
