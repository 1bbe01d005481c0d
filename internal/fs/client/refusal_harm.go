package client

import (
	"maps"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/client/authors"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// A refusal does not kill shells, gateways and commands on their caller's node. They get the errors of a lost
// session, while the session itself continues for the node's jobs.

// harm makes the programs of a verdict notice their loss. The caller holds backlog.cut, and withdraws the changes next.
func (lr *lossRecovery) harm(v authors.Verdict, f *authors.Facts) {
	if len(v.Harmed) == 0 {
		return
	}
	lr.backlog.interrupt(v.Harmed)
	for a := range v.Harmed {
		lr.cfg.authors.Harm(a)
	}
	if v.HarmsPrograms() {
		lr.count.lost.Add(1)
		lr.last.mark()
	}
	hurt := map[ids.Inode]bool{} // true for all handles, false for the writable ones
	for _, u := range f.Uses {
		if v.Harmed[u.Author] == "" || !v.Inodes[u.Ino] {
			continue
		}
		in := lr.inodes.get(u.Ino)
		in.mu.Lock()
		hurt[u.Ino] = in.locks.Used() || in.changes.Names() > 0 && !in.isDir() // the file itself may be lost
		in.damaged = true
		in.mu.Unlock()
	}
	for _, h := range lr.handles.all() {
		all, some := hurt[h.in.ino]
		if v.Harmed[h.author] != "" && (all || some && h.writes() || f.Losses[h.in.ino] == meta.Unlocked) {
			h.lose()
		}
	}
}

// interrupt makes the changes fail that the authors have begun, because those may build on the lost ones.
func (bl *backlog) interrupt(all map[*authors.Author]string) {
	n := bl.sess.CountLoss()
	bl.mu.Lock()
	defer bl.mu.Unlock()
	if bl.harmed == nil {
		bl.harmed = map[*authors.Author]uint64{}
	}
	maps.DeleteFunc(bl.harmed, func(a *authors.Author, _ uint64) bool { return a.Ended() })
	for a := range all {
		bl.harmed[a] = n
	}
}

// harmedSince reports whether a refusal has harmed an author since session.State.Losses had the given value.
func (bl *backlog) harmedSince(a *authors.Author, losses uint64) bool {
	if bl.sess.Losses() == losses {
		return false
	}
	bl.mu.Lock()
	defer bl.mu.Unlock()
	return bl.harmed[a] > losses
}

// Writers are the authors of changes that a layer above the client has not committed yet.
type Writers struct {
	epoch uint64
	since map[*authors.Author]uint64 // session.State.Losses at each one's first change
}

// AddWriter records the author of a change through a handle, which may be 0.
func (t *Tree) AddWriter(w *Writers, req vfs.Request, ino ids.Inode, fh uint64) {
	c := t.at(ino)
	if c == nil {
		return
	}
	var a *authors.Author
	if h := c.handles.get(fh); h != nil {
		a = h.author
	}
	if a == nil {
		a = t.cfg.authors.Of(req.Pid)
	}
	if w.since == nil {
		w.epoch, w.since = c.sess.Epoch(), map[*authors.Author]uint64{}
	}
	if _, known := w.since[a]; !known {
		w.since[a] = c.sess.Losses()
	}
}

// Spared reports whether no writer has lost anything in the file's volume since its first change.
func (t *Tree) Spared(w *Writers, ino ids.Inode) bool {
	c := t.at(ino)
	if c == nil || c.sess.Epoch() != w.epoch {
		return false
	}
	for a, losses := range w.since {
		unknown := a.Job() == nil || a.Ended() // backlog.harmed may not list these
		if a.Check() != nil || c.backlog.harmedSince(a, losses) || unknown && losses != c.sess.Losses() {
			return false
		}
	}
	return true
}
