package fusefs

import (
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// For rename(2) Linux looks up the old name, then the new one, and asks for the rename
// only if they lead to two inodes: two names of one file are a success for which nothing
// is to be done. Local file systems hold both directories meanwhile. Here another node may
// do the same rename between the two look-ups, and both would be told that they did it.
//
// So the new name is said to lead to the old one's inode only if both lead there at one
// time. Else it is said to lead to what the old one leads to by now, mostly nothing: then
// the kernel asks for the rename, which is judged by the names as they are.
//
// A rename is known by two LOOKUPs of a thread with nothing between them. Whatever else
// looks up names asks for the attributes of each directory first, but for those that the
// Tree has alone (Entry.Alone). In these a name that leads to an inode now did so when the
// first name was looked up: since then the kernel had the directory to itself for the rename,
// if it is one.

// found is a name that was looked up, and the inode that it led to.
type found struct {
	dir     ids.Inode
	name    string // empty: an earlier process has looked it up
	ino     ids.Inode
	version uint64
	at      clock.Instant // when it was asked for
}

// lookups are the latest that a thread has made with no other request between them.
type lookups struct {
	first, last found // of two names; each may have been looked up twice
	at          clock.Instant
	apart       bool // attributes or access lists were asked for since
	stale       bool // the last was answered with ESTALE
}

const (
	// lookupsKept is how long a thread may take from one look-up to the next, if there are
	// many threads.
	lookupsKept = time.Minute
	// fewLookups is how many threads are remembered in any case.
	fewLookups = 4096
	// notedLookup marks the inode of the first name in the note of a LOOKUP.
	notedLookup = 1 << 63
)

// lookup resolves a name for the kernel.
func (w *worker) lookup(dir ids.Inode, name string) (vfs.Entry, error) {
	before := w.req.before
	if before.apart {
		before = lookups{}
	}
	first := before.last
	if first.dir == dir && first.name == name {
		first = before.first
	}
	if p := w.req.Recorded(); p.Step&notedLookup != 0 {
		first = found{ino: ids.Inode(p.Step &^ notedLookup), version: p.Detail}
	}
	if first.ino != 0 {
		w.req.Record(vfs.Progress{Step: notedLookup | uint64(first.ino), Detail: first.version})
	}
	at := clock.Now()
	e, err := w.m.cfg.Tree.Lookup(w.req, w.req.forTree(), dir, name)
	if err == nil && (e.Lapsed != 0 && !e.Lapsed.Before(at) || before.stale && before.last.dir == dir && before.last.name == name) {
		// The old name of a rename may have been given up meanwhile, though the kernel has found
		// it. Told ESTALE it begins anew, or looks this one up again at once, and then does.
		w.m.cfg.Tree.Forget(e.Node(), 1)
		w.reply.note(note{op: vfs.OpOther, ino: e.Node()})
		w.m.requests.remember(w.req.pid, lookups{last: found{dir: dir, name: name}, at: clock.Now(), stale: !before.stale})
		return vfs.Entry{}, errs.Stale.Err()
	}
	alone := e.Told || e.Alone != 0 && first.at != 0 && !first.at.Before(e.Alone)
	if err == nil && e.Attr.Ino == first.ino && e.Attr.Version != first.version && !alone {
		e, err = w.lookupBoth(first, found{dir: dir, name: name}, e)
	}
	w.m.requests.remember(w.req.pid, lookups{first: first, last: found{dir, name, e.Attr.Ino, e.Attr.Version, at}, at: clock.Now()})
	return e, err
}

// lookupBoth returns what the second name of a rename is said to lead to. It was found
// to lead to the inode of the first, which has changed since.
func (w *worker) lookupBoth(first, second found, e vfs.Entry) (vfs.Entry, error) {
	drop := func(e vfs.Entry) {
		w.m.cfg.Tree.Forget(e.Node(), 1)
		w.reply.note(note{op: vfs.OpOther, ino: e.Node()})
	}
	if first.name == "" {
		drop(e)
		return vfs.Entry{}, errs.Stale.Err() // the kernel begins again with the first name
	}
	for {
		was, err := w.m.cfg.Tree.Lookup(w.req, w.req.forTree(), first.dir, first.name)
		if err != nil || was.Attr.Ino != e.Attr.Ino {
			drop(e)
			was.Named = 0 // it is not this name that was looked up
			return was, err
		}
		drop(was)
		if was.Attr.Version == e.Attr.Version || w.req.Err() != nil {
			return e, nil
		}
		drop(e)
		if e, err = w.m.cfg.Tree.Lookup(w.req, w.req.forTree(), second.dir, second.name); err != nil || e.Attr.Ino != was.Attr.Ino {
			return e, err
		}
	}
}

func (r *request) Resolved(dir ids.Inode, name string) (ids.Inode, bool) {
	for _, f := range []found{r.before.last, r.before.first} {
		if f.dir == dir && f.name == name {
			return f.ino, true
		}
	}
	return 0, false
}
