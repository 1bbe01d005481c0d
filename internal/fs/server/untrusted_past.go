package server

import (
	"cmp"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
)

// Permissions are checked when an event is sent, which a client node can delay by a minute. The leader therefore remembers
// when each directory's permissions or place last changed, and withholds the names from before.

const (
	// maxAccessLog bounds an accessLog, in directories. A full one starts again empty.
	maxAccessLog = 1 << 14
	// accessSlack is added to the time of a change, because that of an event includes the transit of its report.
	accessSlack = 100 * time.Millisecond
)

// accessLog has the changes that may have let a user into a directory. watchState.mu guards it.
type accessLog struct {
	since clock.Instant // earlier changes are unknown
	dirs  map[ids.Inode]accessChange
}

// accessChange has the times of a directory's latest changes.
type accessChange struct {
	mode  clock.Instant // of its mode, group or ACL, which hide nothing from its owner
	other clock.Instant // of its owner, or a move before the last
	left  clock.Instant // it was moved out of, or removed from, the directory from
	from  ids.Inode
	owner *uint32 // at the time mode; nil if unknown
}

func changesMode(op *meta.Op) bool {
	return op.Kind == meta.OpSetAttr && op.Mask&(meta.SetMode|meta.SetUid|meta.SetGid) != 0 ||
		(op.Kind == meta.OpSetXattr || op.Kind == meta.OpRemoveXattr) && op.Name == meta.AccessList
}

func leavesDir(op *meta.Op) bool {
	return op.Kind == meta.OpRmdir || op.Kind == meta.OpRename && op.Parent != op.ToParent
}

// noteAccess records committed operations.
func (x *watchState) noteAccess(ops []meta.Op, done []meta.Result) {
	if len(done) != len(ops) || !slices.ContainsFunc(ops, func(op meta.Op) bool { return changesMode(&op) || leavesDir(&op) }) {
		return
	}
	attrs := map[ids.Inode]*meta.Attr{} // only one result has each inode's
	for i := range done {
		for j := range done[i].Attrs {
			attrs[done[i].Attrs[j].Ino] = &done[i].Attrs[j]
		}
	}
	x.mu.Lock()
	defer x.mu.Unlock()
	log, now := &x.access, clock.Now()
	note := func(op *meta.Op, ino, from ids.Inode) {
		a := attrs[ino]
		if a != nil && !isDir(a) {
			return
		}
		if len(log.dirs) == maxAccessLog {
			log.since, log.dirs = now, nil
		}
		if log.dirs == nil {
			log.dirs = map[ids.Inode]accessChange{}
		}
		c := log.dirs[ino]
		switch {
		case from != 0:
			c.other, c.left, c.from = max(c.other, c.left), now, from
		case op.Kind == meta.OpSetAttr && op.Mask&meta.SetUid != 0:
			c.other = now
		case a != nil:
			c.mode, c.owner = now, new(a.Uid)
		default:
			c.mode, c.owner = now, nil
		}
		log.dirs[ino] = c
	}
	for i := range ops {
		switch op := &ops[i]; {
		case done[i].Err != 0:
		case changesMode(op):
			note(op, op.Ino, 0)
		case leavesDir(op):
			note(op, cmp.Or(done[i].Ino, op.Ino), op.Parent)
			if op.Kind == meta.OpRename && op.Flags&meta.RenameExchange != 0 { // no result names the other inode
				log.since = now
			}
		}
	}
}

// pastAccess judges since when a user has been able to reach directories.
type pastAccess struct {
	v        *userView
	searches func(ids.Inode) bool
	known    map[ids.Inode]clock.Instant
}

// hiddenUntil returns the last instant at which the user may not have had its present access to a directory.
func (p pastAccess) hiddenUntil(dir ids.Inode) (until clock.Instant) {
	if until, ok := p.known[dir]; ok {
		return until
	}
	v, never := p.v, clock.Now().Add(accessSlack)
	p.known[dir] = never // moves can form a cycle
	defer func() { p.known[dir] = until }()
	v.r.chargeItems(1)
	x := &v.r.l.watches
	x.mu.Lock()
	c, since, checked := x.access.dirs[dir], x.access.since, clock.Instant(0)
	if w := x.watchers[v.r.ss.id]; w != nil {
		checked = w.readable[dir]
	}
	x.mu.Unlock()
	changed := c.other
	if c.owner == nil || !v.r.user.Owns(&meta.Attr{Uid: *c.owner}) {
		changed = max(changed, c.mode)
	}
	switch a, err := v.GetAttr(dir); {
	case err != nil || a.Nlink == 0:
		if changed > checked || checked != 0 && since > checked { // it may have become private before its removal
			return never
		}
	case a.Parent != dir:
		until = p.hiddenUntil(a.Parent)
	case dir != ids.RootInode:
		until = p.changedAbove(dir.Volume(), 0)
	}
	if c.from != 0 && (p.searches(c.from) || v.gone(c.from)) {
		until = max(until, min(p.hiddenUntil(c.from), c.left.Add(accessSlack)))
	} else {
		changed = max(changed, c.left)
	}
	if changed != 0 {
		until = max(until, changed.Add(accessSlack))
	}
	return max(until, since)
}

// changedAbove returns the latest ctime of the directories above a volume, because other leaders commit their changes.
func (p pastAccess) changedAbove(volume ids.Volume, mounts int) (last clock.Instant) {
	if mounts == maxMounts || p.v.r.Storage.Above(p.v.ctx, volume, false, func(above meta.View, ino ids.Inode) error {
		a, err := above.GetAttr(ino)
		for err == nil && a.Parent != a.Ino {
			p.v.r.chargeItems(1)
			// The top directory is often busy, and a change of its entries sets both times.
			if a, err = above.GetAttr(a.Parent); err == nil && (a.Ino != ids.RootInode || a.Ctime != a.Mtime) {
				last = max(last, clock.Now().Add(time.Unix(0, a.Ctime).Sub(clock.Wall())))
			}
		}
		if err == nil && a.Ino != ids.RootInode {
			last = max(last, p.changedAbove(a.Ino.Volume(), mounts+1))
		}
		return err
	}) != nil {
		return clock.Now()
	}
	return last
}
