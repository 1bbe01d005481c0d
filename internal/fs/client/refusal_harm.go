package client

import (
	"maps"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/client/authors"
	"github.com/unum-os/unum/internal/fs/meta"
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
	lr.count.lost.Add(1)
	lr.last.mark()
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

// WritersSpared reports whether the programs that have a file open for writing have lost nothing since an earlier
// standing. After a loss, that is unknown for a file without writers.
func (t *Tree) WritersSpared(ino ids.Inode, since Standing) (spared bool) {
	c, now := t.at(ino), t.Standing(ino)
	if c == nil || now.Epoch != since.Epoch || now.Losses == since.Losses {
		return now.Epoch == since.Epoch
	}
	for _, h := range c.handles.all() {
		if h.in.ino != ino || !h.writes() {
			continue
		}
		if a := h.author; a == nil || a.Job() == nil || a.Ended() || c.backlog.harmedSince(a, since.Losses) {
			return false
		}
		spared = true
	}
	return spared
}
