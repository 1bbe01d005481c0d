package snapshot

import (
	"cmp"
	"context"
	"syscall"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// A mirror appears as a past volume that moves from snapshot to snapshot, so that inode numbers, working directories and
// bind mounts stay valid. The kernel knows each file by an alias in one snapshot, so an open file never changes.

// ShownFor is how long a node may go on showing a mirror's previous state.
const ShownFor = time.Second

// Flags in place.id.
const (
	moving = 1 << 63 // without an ID: the mirror's current snapshot
	pinned = 1 << 62 // the aliases of a mirror's files in that snapshot
)

// shown is the snapshot that this node shows of a mirror. All promises end with it, so all names change together.
type shown struct {
	id    uint64
	until clock.Instant
}

// current fails with class Stale if the volume is no mirror, or has no complete state.
func (t *Tree) current(ctx context.Context, v ids.Volume) (shown, error) {
	began := clock.Now()
	t.mu.Lock()
	s := t.mirrors[v]
	t.mu.Unlock()
	if began < s.until {
		return s, nil
	}
	var m meta.Mirror
	err := t.barrier(ctx, v)
	if err == nil {
		err = t.look(ctx, v, func(now meta.View) (err error) { m, err = now.Mirror(); return err })
	}
	if err != nil || m.Shown == 0 {
		return shown{}, cmp.Or(err, errs.Stale.Err())
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.mirrors[v].until <= began { // otherwise another request has been faster, and has made promises
		t.mirrors[v] = shown{m.Shown, began.Add(ShownFor)}
	}
	return t.mirrors[v], nil
}

// resolve returns the snapshot that a place stands for.
func (t *Tree) resolve(ctx context.Context, p place) (shown, error) {
	if p.id == moving {
		return t.current(ctx, p.volume)
	}
	return shown{p.id &^ pinned, clock.Now().Add(ownedFor)}, nil
}

// through calls f with the snapshot that has an inode. An opened file whose snapshot has expired continues in the
// mirror's current one, if it is unchanged there.
func (t *Tree) through(ctx context.Context, p place, ino ids.Inode, f func(meta.View) error) (shown, error) {
	s, err := t.resolve(ctx, p)
	if err == nil {
		err = t.within(ctx, place{p.volume, s.id}, f)
	}
	if !errs.Has(err, errs.Stale) {
		return s, err
	}
	version, opened := t.versions.Load(ino)
	if !opened {
		return s, err
	}
	if s, err = t.current(ctx, p.volume); err != nil {
		return s, err
	}
	return s, t.within(ctx, place{p.volume, s.id}, func(now meta.View) error {
		if a, err := now.GetAttr(in(p.volume, ino)); errs.Has(err, errs.NotFound) || err == nil && a.Version != version {
			return errs.Stale.Err()
		} else if err != nil {
			return err
		}
		return f(now)
	})
}

// noteOpen records the version of a mirror's file for through.
func (t *Tree) noteOpen(ino ids.Inode, then meta.View) error {
	_, p, err := t.numbers.at(ino)
	if err != nil || p.id&pinned == 0 {
		return err
	}
	a, err := then.GetAttr(in(p.volume, ino))
	if err == nil {
		t.versions.Store(ino, a.Version)
	}
	return err
}

// MirrorRoot returns the directory that stands for a mirror's root. Class Stale: there is none.
func (t *Tree) MirrorRoot(ctx context.Context, v ids.Volume) (vfs.Entry, error) {
	e, _, err := t.inMirror(ctx, place{v, moving}, 0, func(then meta.View) (meta.Attr, error) { return then.GetAttr(v.Root()) })
	return e, err
}

// inMirror returns the entry of the inode that get finds, and the ID of its snapshot.
func (t *Tree) inMirror(ctx context.Context, p place, from ids.Inode, get func(meta.View) (meta.Attr, error)) (e vfs.Entry, id uint64, err error) {
	s, err := t.through(ctx, p, from, func(then meta.View) (err error) { e.Attr, err = get(then); return err })
	if err != nil {
		return vfs.Entry{}, 0, err
	}
	at, err := t.numbers.of(place{p.volume, moving})
	if e.Attr.Parent != 0 {
		e.Attr.Parent = in(at, e.Attr.Parent)
	}
	e.Attr.Ino, e.Attr.Volume, e.Until, e.Named, e.Told = in(at, e.Attr.Ino), 0, s.until, s.until, true
	return e, s.id, err
}

func (t *Tree) lookupInMirror(ctx context.Context, p place, parent ids.Inode, name string) (vfs.Entry, error) {
	dir := in(p.volume, parent)
	if p.id != moving || name == ".." && dir == p.volume.Root() { // only an outdated file handle asks for these
		return vfs.Entry{}, errs.Stale.Err()
	}
	if name == Name && dir == p.volume.Root() { // the source must not hide the history behind a file of that name
		return t.top(ctx, p.volume)
	}
	e, id, err := t.inMirror(ctx, p, parent, func(then meta.View) (meta.Attr, error) { return then.Lookup(dir, name) })
	if err != nil || e.Attr.Mode&syscall.S_IFMT == syscall.S_IFDIR {
		return e, err
	}
	at, err := t.numbers.hold(place{p.volume, id | pinned})
	e.Alias = in(at, e.Attr.Ino)
	return e, err
}

// Forget counts the lookups of aliases down.
func (t *Tree) Forget(ino ids.Inode, n uint64) {
	t.versions.Delete(ino)
	t.numbers.release(ino.Volume(), n)
}
