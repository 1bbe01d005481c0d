package snapshot

import (
	"context"
	"math"
	"slices"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/client/opctx"
	"github.com/unum-os/unum/internal/fs/fusefs"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/fs/vfs"
	"github.com/unum-os/unum/internal/store/blockrange"
)

// Name is what stands for the snapshots in the root of each volume.
const Name = meta.SnapshotsName

const (
	// keptFor is how long the kernel may go by what lies in a snapshot: it never changes.
	keptFor = time.Hour
	// ownedFor is how long it may go by the attributes, as in the volumes: whose a number is does change.
	ownedFor = server.ClientTerm
	// barrierLimit bounds one attempt at a barrier.
	barrierLimit = 20 * time.Second
	// pageNames is how many names of a directory are read at a time.
	pageNames = 256
)

// Config is what New needs.
type Config struct {
	// Look calls f with a volume's metadata, as it is at one moment.
	// Class NotFound: there is no such volume here.
	Look func(v ids.Volume, f func(meta.View) error) error
	// Barrier waits until that replica has all that was acknowledged anywhere before the call.
	Barrier func(ctx context.Context, v ids.Volume) error
	Blocks  Blocks
	Memory  *fusefs.Memory // keeps the numbers that the kernel was given; nil if the Tree is not mounted
	Waits   opctx.Policy
}

// Tree has the snapshots of all volumes.
type Tree struct {
	vfs.ReadOnly
	cfg      Config
	numbers  *numbers
	versions sync.Map // of the mirrors' opened files, by alias
	streams  blockrange.Streams

	mu       sync.Mutex // guards what follows
	listings map[uint64]*listing
	mirrors  map[ids.Volume]shown
	handle   uint64 // the last that was given
}

var _ vfs.Tree = (*Tree)(nil)

// New returns the snapshots.
func New(cfg Config) *Tree {
	return &Tree{ReadOnly: vfs.ReadOnly{Why: syscall.EROFS}, cfg: cfg, numbers: newNumbers(cfg.Memory), listings: map[uint64]*listing{},
		mirrors: map[ids.Volume]shown{}, handle: uint64(clock.Now())}
}

// find returns a snapshot of a volume, and calls f with the volume as it was then, if that is
// not nil. What is not there may be missing at this replica only, and is looked for again
// behind a barrier.
func (t *Tree) find(ctx context.Context, v ids.Volume, get func(meta.View) (meta.Snapshot, bool, error), f func(meta.View) error) (s meta.Snapshot, err error) {
	for fresh := false; ; fresh = true {
		there := false
		err := t.look(ctx, v, func(now meta.View) (err error) {
			if s, there, err = get(now); !there || err != nil || f == nil {
				return err
			}
			return f(now.At(s))
		})
		if there || err != nil {
			return s, err
		}
		if fresh {
			return s, errs.E(errs.NotFound, "", "", "there is no such snapshot")
		}
		if err := t.barrier(ctx, v); err != nil {
			return s, err
		}
	}
}

// look waits for the volume's replica, which a restarted daemon opens after it has taken over the mount.
func (t *Tree) look(ctx context.Context, v ids.Volume, f func(meta.View) error) error {
	if err := t.cfg.Look(v, f); !errs.Has(err, errs.Unavailable) { // even without patience, another holder is tried
		return err
	}
	return t.cfg.Waits.Retry(ctx, func() error { return t.cfg.Look(v, f) })
}

func (t *Tree) barrier(ctx context.Context, v ids.Volume) error {
	ctx, cancel := t.cfg.Waits.Bounded(ctx)
	defer cancel()
	return t.cfg.Waits.Retry(ctx, func() error {
		ctx, cancel := context.WithTimeout(ctx, barrierLimit)
		defer cancel()
		return t.cfg.Barrier(ctx, v)
	})
}

// see calls f with the volume as it was, and the inode's number in it.
func (t *Tree) see(ctx context.Context, ino ids.Inode, f func(v meta.View, own ids.Inode) error) error {
	_, p, err := t.numbers.at(ino)
	if err != nil {
		return err
	}
	_, err = t.through(ctx, p, ino, func(v meta.View) error { return f(v, in(p.volume, ino)) })
	return err
}

// within calls f with a snapshot.
func (t *Tree) within(ctx context.Context, p place, f func(meta.View) error) error {
	found := false
	_, err := t.find(ctx, p.volume, func(now meta.View) (meta.Snapshot, bool, error) { return now.SnapshotByID(p.id) }, func(v meta.View) error {
		found = true
		return f(v)
	})
	if !found && errs.Has(err, errs.NotFound) {
		return errs.E(errs.Stale, "", "", "the snapshot was deleted")
	}
	return err
}

// entry returns what the kernel is told of an inode of a past volume; a is as it was.
func (t *Tree) entry(at ids.Volume, a meta.Attr) (vfs.Entry, error) {
	_, p, err := t.numbers.at(at.Root())
	if err != nil {
		return vfs.Entry{}, err
	}
	switch {
	case a.Ino == p.volume.Root():
		list, err := t.numbers.of(place{volume: p.volume})
		if err != nil {
			return vfs.Entry{}, err
		}
		a.Parent = list.Root()
	case a.Parent != 0:
		a.Parent = in(at, a.Parent)
	}
	a.Ino, a.Volume = in(at, a.Ino), 0 // another volume that stood there is an empty directory
	now := clock.Now()
	return vfs.Entry{Attr: a, Until: now.Add(ownedFor), Named: now.Add(keptFor), Told: true}, nil
}

// top returns what the kernel is told of the list of a volume's snapshots. It has the time of
// the newest.
func (t *Tree) top(ctx context.Context, v ids.Volume) (vfs.Entry, error) {
	at, err := t.numbers.of(place{volume: v})
	if err != nil {
		return vfs.Entry{}, err
	}
	a := meta.Attr{Ino: at.Root(), Mode: syscall.S_IFDIR | 0o555, Nlink: 2, Parent: v.Root()}
	err = t.look(ctx, v, func(now meta.View) error {
		newest, count, err := now.NewestSnapshot()
		a.Nlink, a.Mtime = 2+uint32(count), newest.Time
		return err
	})
	a.Atime, a.Ctime, a.Btime = a.Mtime, a.Mtime, a.Mtime
	return vfs.Entry{Attr: a}, err
}

// Lookup resolves one name. The root of a volume of the present has Name.
func (t *Tree) Lookup(ctx context.Context, _ vfs.Request, parent ids.Inode, name string) (vfs.Entry, error) {
	if parent < Inodes {
		return t.top(ctx, parent.Volume())
	}
	at, p, err := t.numbers.at(parent)
	if err != nil {
		return vfs.Entry{}, err
	}
	if p.id == 0 {
		return t.lookupTop(ctx, p.volume, name)
	}
	if p.id >= pinned {
		return t.lookupInMirror(ctx, p, parent, name)
	}
	if name == ".." && parent == at.Root() {
		return t.top(ctx, p.volume)
	}
	var a meta.Attr
	err = t.see(ctx, parent, func(v meta.View, own ids.Inode) (err error) {
		a, err = v.Lookup(own, name)
		return err
	})
	if err != nil {
		return vfs.Entry{}, err
	}
	return t.entry(at, a)
}

// lookupTop finds a snapshot by name. Its name is not promised: it may be deleted, and another
// made of the same name.
func (t *Tree) lookupTop(ctx context.Context, v ids.Volume, name string) (vfs.Entry, error) {
	switch name {
	case ".":
		return t.top(ctx, v)
	case "..":
		return vfs.Entry{}, errs.Stale.Err() // the volume's root is counted elsewhere
	}
	var a meta.Attr
	s, err := t.find(ctx, v, func(now meta.View) (meta.Snapshot, bool, error) { return now.SnapshotNamed(name) }, func(then meta.View) (err error) {
		a, err = then.GetAttr(v.Root())
		return err
	})
	if err != nil {
		return vfs.Entry{}, err
	}
	at, err := t.numbers.of(place{v, s.ID})
	if err != nil {
		return vfs.Entry{}, err
	}
	e, err := t.entry(at, a)
	e.Named = 0
	return e, err
}

// GetAttr returns attributes.
func (t *Tree) GetAttr(ctx context.Context, _ vfs.Request, ino ids.Inode) (vfs.Entry, error) {
	at, p, err := t.numbers.at(ino)
	if err != nil {
		return vfs.Entry{}, err
	}
	if p.id == 0 {
		return t.top(ctx, p.volume)
	}
	if p.id >= pinned {
		e, _, err := t.inMirror(ctx, p, ino, func(then meta.View) (meta.Attr, error) { return then.GetAttr(in(p.volume, ino)) })
		return e, err
	}
	var a meta.Attr
	err = t.see(ctx, ino, func(v meta.View, own ids.Inode) (err error) {
		a, err = v.GetAttr(own)
		return err
	})
	if err != nil {
		return vfs.Entry{}, err
	}
	return t.entry(at, a)
}

// Readlink returns a symbolic link's target.
func (t *Tree) Readlink(ctx context.Context, _ vfs.Request, ino ids.Inode) (target string, err error) {
	err = t.see(ctx, ino, func(v meta.View, own ids.Inode) (err error) {
		target, err = v.Readlink(own)
		return err
	})
	return target, err
}

// GetXattr returns one extended attribute.
func (t *Tree) GetXattr(ctx context.Context, _ vfs.Request, ino ids.Inode, name string) (value []byte, err error) {
	if _, p, err := t.numbers.at(ino); err != nil || p.id == 0 || meta.Private(name) {
		return nil, errs.NoData.Err()
	}
	err = t.see(ctx, ino, func(v meta.View, own ids.Inode) (err error) {
		value, err = v.GetXattr(own, name)
		return err
	})
	return value, err
}

// ListXattr returns the names of all extended attributes.
func (t *Tree) ListXattr(ctx context.Context, _ vfs.Request, ino ids.Inode) (names []string, err error) {
	if _, p, err := t.numbers.at(ino); err != nil || p.id == 0 {
		return nil, err
	}
	err = t.see(ctx, ino, func(v meta.View, own ids.Inode) (err error) {
		names, err = v.ListXattr(own)
		return err
	})
	return slices.DeleteFunc(names, meta.Private), err
}

// GetLock finds no lock: nobody can change what it would keep others from.
func (*Tree) GetLock(_ context.Context, _ vfs.Request, _ ids.Inode, _ uint64, l meta.Lock) (meta.Lock, error) {
	l.Type = unix.F_UNLCK
	return l, nil
}

// SetLock gives every lock that can be shared, for readers that ask for one first.
func (t *Tree) SetLock(_ context.Context, _ vfs.Request, _ ids.Inode, _ uint64, l meta.Lock, _ bool) error {
	if l.Type == unix.F_WRLCK {
		return syscall.ENOLCK
	}
	return nil
}

// listing is an open directory.
type listing struct {
	mu    sync.Mutex
	list  []meta.Dirent // of the list of snapshots, since it was last read from its beginning
	next  uint64        // the cookie behind the name after
	after string
	id    uint64 // of the snapshot in which the listing began
}

// OpenDir opens a directory.
func (t *Tree) OpenDir(_ context.Context, _ vfs.Request, ino ids.Inode, _ uint32) (vfs.Opened, error) {
	if _, _, err := t.numbers.at(ino); err != nil {
		return vfs.Opened{}, err
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.handle++
	t.listings[t.handle] = &listing{}
	return vfs.Opened{Handle: t.handle}, nil
}

// ReadDir lists a directory.
func (t *Tree) ReadDir(ctx context.Context, _ vfs.Request, dir ids.Inode, handle, cookie uint64, plus bool, emit func(meta.Dirent, uint64, *vfs.Entry) bool) error {
	at, p, err := t.numbers.at(dir)
	if err != nil {
		return err
	}
	t.mu.Lock()
	l := t.listings[handle]
	if l == nil { // an earlier process has opened it
		l = &listing{}
		t.listings[handle] = l
	}
	t.mu.Unlock()
	l.mu.Lock()
	defer l.mu.Unlock()
	if p.id == 0 {
		return t.readTop(ctx, p.volume, l, cookie, emit)
	}
	if cookie < l.next {
		l.next, l.after = 0, ""
	}
	if cookie == 0 || l.id == 0 {
		s, err := t.resolve(ctx, p)
		if err != nil {
			return err
		}
		l.id = s.id
	}
	plus = plus && p.id != moving // an entry from an earlier state must not be cached
	for {
		var ents []meta.Dirent
		var attrs []meta.Attr
		err := t.within(ctx, place{p.volume, l.id}, func(v meta.View) (err error) {
			if ents, err = v.ReadDir(in(p.volume, dir), l.after, pageNames); err != nil || !plus {
				return err
			}
			attrs = make([]meta.Attr, len(ents))
			for i, e := range ents {
				if attrs[i], err = v.GetAttr(e.Ino); err != nil {
					return err
				}
			}
			return nil
		})
		if err != nil {
			return err
		}
		for i, d := range ents {
			if l.next >= cookie {
				var e *vfs.Entry
				if plus {
					x, err := t.entry(at, attrs[i])
					if err != nil {
						return err
					}
					e = &x
				}
				d.Ino = in(at, d.Ino)
				if !emit(d, l.next+1, e) {
					return nil
				}
			}
			l.next, l.after = l.next+1, d.Name
		}
		if len(ents) < pageNames {
			return nil
		}
	}
}

// readTop lists the snapshots of a volume, as they are when this begins.
func (t *Tree) readTop(ctx context.Context, v ids.Volume, l *listing, cookie uint64, emit func(meta.Dirent, uint64, *vfs.Entry) bool) error {
	if cookie == 0 || l.list == nil {
		ss, err := t.Snapshots(ctx, v)
		if err != nil {
			return err
		}
		l.list = make([]meta.Dirent, len(ss))
		for i, s := range ss {
			at, err := t.numbers.of(place{v, s.ID})
			if err != nil {
				return err
			}
			l.list[i] = meta.Dirent{Name: s.Name, Ino: at.Root(), Mode: syscall.S_IFDIR}
		}
	}
	for i := cookie; i < uint64(len(l.list)) && emit(l.list[i], i+1, nil); i++ {
	}
	return nil
}

// ReleaseDir ends a listing.
func (t *Tree) ReleaseDir(_ ids.Inode, handle uint64) {
	t.mu.Lock()
	delete(t.listings, handle)
	t.mu.Unlock()
}

// Open opens a file for reading. Whatever the kernel has of it is as it was.
func (t *Tree) Open(ctx context.Context, _ vfs.Request, ino ids.Inode, flags uint32, _ bool) (vfs.Opened, error) {
	if flags&syscall.O_ACCMODE != syscall.O_RDONLY || flags&syscall.O_TRUNC != 0 {
		return vfs.Opened{}, syscall.EROFS
	}
	return vfs.Opened{Handle: math.MaxInt64, KeepCache: true}, t.see(ctx, ino, func(v meta.View, _ ids.Inode) error { return t.noteOpen(ino, v) })
}

// Write is never asked for: no file is open for writing.
func (t *Tree) Write(context.Context, vfs.Request, ids.Inode, uint64, uint64, []byte, vfs.WriteInfo) (int, error) {
	return 0, syscall.EROFS
}

// Release ends a handle, of which nothing is known.
func (*Tree) Release(ids.Inode, uint64, uint64, bool) {}
