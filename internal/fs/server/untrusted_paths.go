package server

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
)

// Requests name inodes by number, but a user may use only those to which it has a path of searchable
// directories. A directory records its parent. A file does not, so the server remembers where it last saw a
// name, verifies that hint on every use, and otherwise searches the volume.

const (
	// maxHints bounds each of the two generations of hints.
	maxHints = 1 << 17
	// searchSpan is the distance in inode numbers within which a search first looks for the directory, and
	// within which it leaves hints for other files.
	searchSpan = 1 << 14
	// maxMounts bounds the volumes on a path.
	maxMounts = 64
	// longPath is the number of directories after which the check of a path may pause.
	longPath = 256
)

// inodeSet is a sparse bitmap.
type inodeSet map[ids.Inode]uint64

func (s inodeSet) add(ino ids.Inode)      { s[ino/64] |= 1 << (ino % 64) }
func (s inodeSet) has(ino ids.Inode) bool { return s[ino/64]&(1<<(ino%64)) != 0 }

type hint struct {
	dir  ids.Inode
	name string
}

// hints maps recently used files to a name that they had.
type hints struct {
	mu          sync.Mutex
	recent, old map[ids.Inode]hint
}

func (h *hints) put(ino, dir ids.Inode, name string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.recent == nil || len(h.recent) >= maxHints {
		h.recent, h.old = map[ids.Inode]hint{}, h.recent
	}
	h.recent[ino] = hint{dir, name}
}

func (h *hints) clear() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.recent, h.old = nil, nil
}

func (h *hints) get(ino ids.Inode) hint {
	h.mu.Lock()
	defer h.mu.Unlock()
	return cmp.Or(h.recent[ino], h.old[ino])
}

// userView is one moment of the volume, as a client node's user may see it.
type userView struct {
	meta.View
	r   *request
	ctx context.Context

	strict bool // a lease or an open file does not replace a path
	quick  bool // a file without a valid hint counts as unreachable

	searched map[ids.Inode]error // results of search
	reached  inodeSet            // directories for which searchAbove has succeeded
	unborn   *meta.Unborn
}

func (r *request) view(ctx context.Context, f func(v *userView) error) error {
	_, err := read(r.s.cfg.State, func(v meta.View) (Empty, error) {
		return Empty{}, f(&userView{View: v, r: r, ctx: ctx, searched: map[ids.Inode]error{}, reached: inodeSet{}})
	})
	return err
}

// check is userView.access at this moment.
func (r *request) check(ctx context.Context, ino ids.Inode, want uint32) error {
	return r.view(ctx, func(v *userView) error { _, err := v.access(ino, want); return err })
}

func isDir(a *meta.Attr) bool { return a.Mode&syscall.S_IFMT == syscall.S_IFDIR }

func errUnreachable(ino ids.Inode) error {
	return errs.E(errs.Unauthorized, "", "", "no path that the user may search leads to inode %d", ino)
}

// access returns an inode that the user can reach, and on which it has the permissions want.
func (v *userView) access(ino ids.Inode, want uint32) (meta.Attr, error) {
	if v.r.allowed == RootOnly && (want != 0 || ino != v.r.volume().Root()) {
		return meta.Attr{}, errs.E(errs.Unauthorized, "", "", "the node lacks a label that the volume requires")
	}
	if want&meta.MayWrite != 0 && v.r.allowed != ReadWrite {
		return meta.Attr{}, v.r.mayWrite()
	}
	a, err := v.GetAttr(ino)
	if err == nil && !v.holds(ino) {
		if err = v.reach(&a); err == nil {
			v.r.saw(ino)
		}
	}
	if err == nil && want != 0 {
		err = v.Authorize(v.r.user, &a, want)
	}
	return a, err
}

// holds reports whether the session has leased or opened an inode that it could reach. Like a file descriptor,
// that outlasts the path.
func (v *userView) holds(ino ids.Inode) bool {
	l, ss := v.r.l, v.r.ss
	l.mu.Lock()
	defer l.mu.Unlock()
	if v.strict || !ss.client.seen.has(ino) {
		return false
	}
	_, leased := l.leases.Find(ss.id, ino)
	return leased || slices.Contains(l.leases.Openers(ino), ss.id)
}

func (r *request) saw(ino ids.Inode) {
	r.l.mu.Lock()
	defer r.l.mu.Unlock()
	r.ss.client.seen.add(ino)
}

func (v *userView) reach(a *meta.Attr) error {
	switch {
	case a.Nlink == 0:
		if kept, err := v.KeptBy(v.r.ss.id, a.Ino); kept || err != nil {
			return err
		}
		return errs.E(errs.NotFound, "", "", "inode %d is gone", a.Ino)
	case isDir(a):
		err := v.searchAbove(v.View, *a, false, 0)
		if v.r.volume() != 0 && (denied(err) || errs.Has(err, errs.NotFound)) { // other volumes' replicas may be behind
			err = v.searchAbove(v.View, *a, true, 0)
		}
		if denied(err) {
			return errUnreachable(a.Ino)
		}
		return err
	}
	if h := v.r.s.hints.get(a.Ino); h.dir != 0 {
		if named, err := v.Lookup(h.dir, h.name); err == nil && named.Ino == a.Ino {
			if err := v.search(h.dir); !denied(err) {
				return err
			} else if a.Nlink == 1 {
				return errUnreachable(a.Ino)
			}
		}
	}
	if v.quick {
		return errUnreachable(a.Ino)
	}
	return v.findName(a.Ino)
}

// search checks that the user may look names up in a directory.
func (v *userView) search(dir ids.Inode) error {
	err, known := v.searched[dir]
	if !known {
		_, err = v.access(dir, meta.MayExec)
		v.searched[dir] = err
	}
	return err
}

// searchAbove checks all directories above dir, which is in the volume of in, up to the root of all volumes.
func (v *userView) searchAbove(in meta.View, dir meta.Attr, fresh bool, mounts int) (err error) {
	var path []ids.Inode
	defer func() {
		if err == nil {
			for _, ino := range path {
				v.reached.add(ino)
			}
		}
	}()
	for dir.Parent != dir.Ino {
		if v.reached.has(dir.Ino) {
			return nil
		}
		if path = append(path, dir.Ino); len(path)%longPath == 0 {
			if err := v.r.awaitShare(v.ctx); err != nil {
				return err
			}
		}
		v.r.chargeItems(1)
		if dir, err = in.GetAttr(dir.Parent); err != nil {
			return err
		}
		if err := in.Authorize(v.r.user, &dir, meta.MayExec); err != nil {
			return err
		}
	}
	switch {
	case dir.Ino == ids.RootInode:
		return nil
	case mounts == maxMounts:
		return errUnreachable(dir.Ino)
	}
	return v.r.Storage.Above(v.ctx, dir.Ino.Volume(), fresh, func(above meta.View, ino ids.Inode) error {
		entry, err := above.GetAttr(ino)
		if err != nil {
			return err
		}
		return v.searchAbove(above, entry, fresh, mounts+1)
	})
}

// findName searches the volume for a name of a file in a directory that the user may search.
func (v *userView) findName(file ids.Inode) error {
	v.r.node.searching.Lock()
	defer v.r.node.searching.Unlock()
	if err := v.r.awaitShare(v.ctx); err != nil {
		return err
	}
	began := time.Now()
	defer func() { v.r.Gate.ChargeWork(v.r.who.Node, time.Since(began)) }()
	lo, hi := file-min(file, searchSpan), file+searchSpan
	result := errUnreachable(file)
	for _, dirs := range [][2]ids.Inode{{lo, hi}, {0, lo}, {hi, meta.NoInode}} {
		err := v.WalkEntries(dirs[0], dirs[1], func(dir ids.Inode, name []byte, ino ids.Inode) bool {
			if ino < lo || ino >= hi || ino == file && result == nil {
				return true
			}
			if v.r.s.hints.put(ino, dir, string(name)); ino == file {
				if err := v.search(dir); !denied(err) {
					result = err
				}
			}
			return true
		})
		if err != nil || !denied(result) {
			return cmp.Or(err, result)
		}
	}
	return result
}

// reservedFor is meta.Unborn.Find.
func (v *userView) reservedFor(ino ids.Inode) (by ids.Session, unborn bool, err error) {
	if v.unborn == nil {
		if v.unborn, err = v.Unborn(); err != nil {
			return 0, false, err
		}
	}
	by, unborn = v.unborn.Find(ino)
	return by, unborn, nil
}

// checkNumber refuses a number that another session's inode may get. A lease or a claim on it would make that
// session's next flush fail.
func (v *userView) checkNumber(ino ids.Inode) error {
	by, unborn, err := v.reservedFor(ino)
	if err == nil && unborn && by != v.r.ss.id {
		return errUnreachable(ino)
	}
	return err
}

// mayName checks an inode that a change names. It may be gone, or be created by the same request.
func (v *userView) mayName(ino ids.Inode, want uint32) error {
	if _, err := v.GetAttr(ino); errs.Has(err, errs.NotFound) {
		return v.checkNumber(ino)
	}
	_, err := v.access(ino, want)
	return err
}

// mayLeaseForWriting checks the permissions that let a client change an inode in its cache.
func (v *userView) mayLeaseForWriting(a *meta.Attr) error {
	if err := v.r.mayWrite(); err != nil {
		return err
	}
	if isDir(a) {
		return v.Authorize(v.r.user, a, meta.MayWrite|meta.MayExec)
	}
	return v.Authorize(v.r.user, a, meta.MayWrite)
}
