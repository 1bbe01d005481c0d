package client

import (
	"slices"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/client/authors"
	"github.com/unum-os/unum/internal/fs/lostfound"
	"github.com/unum-os/unum/internal/fs/meta"
)

// Some changes stay although other nodes have read the file without them during an outage (see authors.Verdict.Late). A reader that
// took the file for complete may replace it after the changes have arrived, so the node also saves a copy.

const whyLate = "another node read these files during an outage, without their last changes. " +
	"The changes have been written since; this copy matters only if that reader has replaced a file"

// connected returns authors.Facts.Connected.
func (lr *lossRecovery) connected(losses map[ids.Inode]meta.Loss) map[*authors.Author]bool {
	all := map[*authors.Author]bool{}
	for _, u := range lr.backlog.ledger.Uses() {
		if _, known := all[u.Author]; !known && losses[u.Ino] == meta.Seen && u.Author.Job() != nil && !u.Author.Ended() {
			all[u.Author] = lr.cfg.authors.HasSockets(u.Author.Sandbox())
		}
	}
	return all
}

// copyAdditions copies the files' uncommitted changes without withdrawing them.
func (lr *lossRecovery) copyAdditions(inos []ids.Inode) (copies []*remains) {
	for _, ino := range inos {
		in := lr.inodes.get(ino)
		in.mu.Lock()
		r := in.remains(in.changes.Flushing, in.changes.Pending)
		r.file.Committed = slices.Clone(r.file.Committed)
		r.copyParts()
		in.mu.Unlock()
		if r.finish(); len(r.file.Changed) > 0 {
			copies = append(copies, r)
		}
	}
	return copies
}

func (lr *lossRecovery) reportLate(s ids.Session, inos []ids.Inode, copies []*remains) {
	if len(inos) == 0 {
		return
	}
	lr.cfg.Log.Warn("other nodes have read files during the outage without the last changes of programs here",
		"files", len(inos), "inode", uint64(inos[0]), "path", lr.inodes.path(lr.inodes.get(inos[0])))
	var files []lostfound.File
	for _, r := range copies {
		r.file.Path = lr.inodes.path(r.in)
		files = append(files, r.file)
	}
	if len(files) > 0 && lr.cfg.SetAside != nil {
		lr.cfg.SetAside(lostfound.Rest{Group: lr.cfg.Group, Session: s, Time: now(), Why: whyLate}, files)
	}
}
