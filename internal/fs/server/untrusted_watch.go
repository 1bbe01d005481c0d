package server

import (
	"cmp"
	"context"
	"slices"
	"syscall"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/change"
	"github.com/unum-os/unum/internal/fs/meta"
)

// maxExactFilter is up to how many watches the leader checks which of them a client node's user may know of.
const maxExactFilter = 1024

// permits returns a function that reports whether the user has a path to an inode, and the permissions on it. The
// function remembers its answers, and searches no volume for a file's name.
func (v *userView) permits(want uint32) func(ids.Inode) bool {
	v.strict, v.quick = true, true
	known := map[ids.Inode]bool{0: false}
	return func(ino ids.Inode) bool {
		if _, ok := known[ino]; !ok {
			v.r.chargeItems(1)
			_, err := v.access(ino, want)
			known[ino] = err == nil
		}
		return known[ino]
	}
}

// mayHaveWritten reports whether the session has had a path to a file that the user may write. The file may have moved
// between an event and its report, and only a search of the volume would find its name.
func (v *userView) mayHaveWritten(ino ids.Inode) bool {
	v.r.l.mu.Lock()
	reached := v.r.ss.client.seen.has(ino)
	v.r.l.mu.Unlock()
	if !reached || v.r.mayWrite() != nil {
		return false
	}
	a, err := v.GetAttr(ino)
	return err == nil && !isDir(&a) && v.Authorize(v.r.user, &a, meta.MayWrite) == nil
}

// gone reports whether an inode has lost its last name.
func (v *userView) gone(ino ids.Inode) bool {
	a, err := v.GetAttr(ino)
	return errs.Has(err, errs.NotFound) || err == nil && a.Nlink == 0
}

// confirms reports whether an event's inode still has the name that the event leaves it with, and remembers that name.
func (v *userView) confirms(e *change.Event) bool {
	dir, name := e.Dir, e.Name
	if e.Kind == change.Move {
		dir, name = e.ToDir, e.ToName
	}
	if dir == 0 {
		return false
	}
	a, err := v.Lookup(dir, name)
	if err != nil || a.Ino != e.Ino {
		return false
	}
	v.r.s.hints.put(e.Ino, dir, name)
	return true
}

// maxRemoved bounds writer.removed.
const maxRemoved = 4096

// noteRemoval remembers that the user could change a directory, whose events may be reported when it has no permissions
// any more.
func (v *userView) noteRemoval(op *meta.Op) {
	dir := op.Ino
	if a, err := v.Lookup(op.Parent, op.Name); dir == 0 && err == nil {
		dir = a.Ino
	}
	if _, err := v.access(dir, meta.MayWrite|meta.MayExec); err == nil {
		v.r.l.watches.recordRemovedDir(v.r.ss.id, dir)
	}
}

// protected reports whether the sticky bit keeps the user from changing a name.
func (v *userView) protected(dir ids.Inode, name string) bool {
	d, err := v.GetAttr(dir)
	if err != nil || d.Mode&syscall.S_ISVTX == 0 || v.r.user.Owns(&d) {
		return false
	}
	a, err := v.Lookup(dir, name)
	return err == nil && !v.r.user.Owns(&a)
}

// report drops the events of changes that the user could not have made.
func (r *request) report(ctx context.Context, q *ReportRequest) (Empty, error) {
	if len(q.Events) > change.MaxReport {
		return r.s.report(ctx, r.who.Node, q) // refuses it
	}
	events, err := change.Decode(q.Events)
	if err != nil {
		return Empty{}, err
	}
	r.chargeItems(len(events))
	err = r.view(ctx, func(v *userView) error {
		writesNow, names := v.permits(meta.MayWrite), v.permits(meta.MayWrite|meta.MayExec)
		writes := func(ino ids.Inode) bool { return writesNow(ino) || v.mayHaveWritten(ino) }
		removed := r.l.watches.removedDirs(r.ss.id)
		changes := func(dir ids.Inode, name string) bool {
			if names(dir) {
				return !v.protected(dir, name)
			}
			if dir == 0 || !v.gone(dir) {
				return false
			}
			by, _, err := v.reservedFor(dir) // it may never have been committed
			return removed[dir] || err == nil && by == r.ss.id
		}
		for i, e := range slices.Backward(events) { // so that a file's last name becomes its hint first
			ok, named := changes(e.Dir, e.Name), v.confirms(&e)
			switch {
			case e.Kind.ChangesNames():
				ok = ok && (e.Kind != change.Move || changes(e.ToDir, e.ToName))
				if !named && !v.gone(e.Ino) && !writes(e.Ino) { // its own watchers must not hear of it
					events[i].Ino = meta.NoInode
				}
				if e.Replaced != 0 && !v.gone(e.Replaced) && !writes(e.Replaced) {
					events[i].Replaced = 0
				}
			case !v.gone(e.Ino):
				if !ok && !named {
					events[i].Dir, events[i].Name = 0, "" // the watchers know its true name
				}
				ok = writes(e.Ino)
			}
			if !ok {
				events[i].Kind = 0
				q.Lost = q.Lost || e.Kind.ChangesNames() || e.Kind != change.Attrib && !v.gone(e.Ino) // it may have been permitted then
			}
		}
		return nil
	})
	if err != nil {
		return Empty{}, err
	}
	if q.Lost {
		r.Gate.ChargeWork(r.who.Node, costSession) // every watching node compares listings
	}
	q.Events = change.Encode(slices.DeleteFunc(events, func(e change.Event) bool { return e.Kind == 0 }))
	return r.s.report(ctx, r.who.Node, q)
}

// watch subscribes only to what the user may read, and checks that again for each event.
func (r *request) watch(ctx context.Context, q *WatchRequest) (WatchReply, error) {
	r.chargeItems(len(q.Add) + len(q.Remove))
	if len(q.Add) > 0 {
		r.Gate.ChargeWork(r.who.Node, costSession) // the history is decoded, and all writers get a new filter
	}
	err := r.view(ctx, func(v *userView) error {
		v.strict = true
		for i := range q.Add[:min(len(q.Add), MaxWatchChanges)] {
			q.Add[i].Stays = nil // a client node runs no jobs
			if _, err := v.access(q.Add[i].Ino, meta.MayRead); err != nil {
				q.Add[i].Ino = 0
			}
		}
		return nil
	})
	if err != nil {
		return WatchReply{}, err
	}
	withheld := r.l.watches.limitAges(q)
	reply, err := r.l.watches.serve(ctx, q, func(events []change.Event) ([]change.Event, error) { return r.visible(ctx, events) })
	if withheld != 0 && (reply.Complete == 0 || withheld < reply.Complete) {
		reply.Complete = withheld
	}
	if !r.l.watches.subscribed(q.Session) { // a gap would reveal activity
		reply.Gap = false
	}
	return reply, err
}

// limitAges keeps a request from getting a directory's events from before its attributes last changed, when it may have
// been private. It returns the least age that it has set, or 0.
func (x *watchHub) limitAges(q *WatchRequest) (least time.Duration) {
	if len(q.Add) == 0 {
		return 0
	}
	x.eventMu.Lock()
	reports := x.history.Before(x.history.End())
	ages := make([]time.Duration, len(q.Add))
	for i, a := range q.Add {
		if w := x.watchers[q.Session]; a.Age > 0 {
			ages[i] = a.Age
		} else if w != nil && !w.readable[a.Ino] { // it gets all that the watcher has not acknowledged
			ages[i] = change.KeepFor
		}
	}
	x.eventMu.Unlock()
	changed := map[ids.Inode]clock.Instant{}
	for _, e := range change.Merge(reports, 0) {
		if e.Kind == change.Attrib && e.IsDir {
			changed[e.Ino] = e.At
		}
	}
	for i, a := range q.Add {
		if at, ok := changed[a.Ino]; ok && ages[i] > clock.Now().Sub(at) {
			q.Add[i].Age = max(1, clock.Now().Sub(at))
			least = min(cmp.Or(least, q.Add[i].Age), q.Add[i].Age)
		}
	}
	return least
}

// visible keeps the names in directories that the user may list, and the events of inodes that it may read.
func (r *request) visible(ctx context.Context, events []change.Event) (kept []change.Event, err error) {
	if len(events) == 0 {
		return nil, nil
	}
	user, err := r.Gate.User(r.who.Node, r.who.UID) // the request may have waited
	if err != nil {
		return nil, err
	}
	r.user = &user
	r.chargeItems(len(events))
	err = r.view(context.WithoutCancel(ctx), func(v *userView) error {
		reads := v.permits(meta.MayRead)
		sees := func(ino ids.Inode) bool {
			return r.l.watches.recheck(r.ss.id, ino, reads(ino), ino != 0 && v.gone(ino))
		}
		for _, e := range events {
			v.confirms(&e)
			if e.IsDir && e.Kind == change.Create {
				sees(e.Ino) // it is watched from now on
			}
			if !sees(e.Dir) {
				e.Dir, e.Name = 0, ""
			}
			if !sees(e.ToDir) {
				if e.ToDir, e.ToName = 0, ""; !sees(e.Replaced) {
					e.Replaced = 0
				}
			}
			if !reads(e.Ino) {
				e.Mtime, e.Ctime = 0, 0
			}
			if e.Dir != 0 || e.ToDir != 0 || e.Replaced != 0 || sees(e.Ino) {
				kept = append(kept, e)
			}
		}
		return nil
	})
	return kept, err
}

// recheck records whether the user may read a watched inode. An inode that is gone has no permissions, so the last
// result stands for it.
func (x *watchHub) recheck(id ids.Session, ino ids.Inode, readable, gone bool) bool {
	x.eventMu.Lock()
	defer x.eventMu.Unlock()
	w := x.watchers[id]
	if w == nil {
		return readable
	}
	if _, watched := w.set[ino]; watched && !gone {
		w.readable[ino] = readable
	}
	return readable || gone && w.readable[ino]
}

func (r *request) survey(ctx context.Context, q *SurveyRequest) (reply SurveyReply, err error) {
	err = r.view(ctx, func(v *userView) error {
		v.strict = true
		reply, err = r.l.watches.survey(v.View, q, func(ino ids.Inode) (meta.Attr, error) { return v.access(ino, meta.MayRead) })
		searches := v.permits(meta.MayExec)
		for _, f := range reply.Found {
			r.chargeItems(1 + len(f.Entries))
			for i, e := range f.Entries {
				if r.s.hints.put(e.Ino, f.Self.Ino, e.Name); !searches(f.Self.Ino) {
					f.Entries[i] = FileState{Name: e.Name, Ino: e.Ino, Type: e.Type}
				}
			}
		}
		return err
	})
	return reply, err
}

// filterFor returns a session's filter. A client node does not learn which of other users' files are watched.
func (cg *clientGuard) filterFor(ctx context.Context, ss *session, inos []ids.Inode) (f change.Filter) {
	if ss.client != nil && len(inos) > 0 {
		r, err := cg.asClient(ss)
		if err != nil || len(inos) > maxExactFilter || r.view(ctx, func(v *userView) error {
			reaches := v.permits(0)
			inos = slices.DeleteFunc(slices.Clone(inos), func(ino ids.Inode) bool { return !reaches(ino) })
			return nil
		}) != nil {
			return change.Everything
		}
	}
	for _, ino := range inos {
		f = f.With(ino)
	}
	return f
}

// recordRemovedDir adds to writer.removed.
func (x *watchHub) recordRemovedDir(id ids.Session, dir ids.Inode) {
	x.eventMu.Lock()
	defer x.eventMu.Unlock()
	w := x.writer(id)
	w.removed = append(w.removed[max(0, len(w.removed)-maxRemoved):], dir)
}

// removedDirs returns writer.removed as a set.
func (x *watchHub) removedDirs(id ids.Session) map[ids.Inode]bool {
	x.eventMu.Lock()
	defer x.eventMu.Unlock()
	removed := map[ids.Inode]bool{}
	for _, dir := range x.writer(id).removed {
		removed[dir] = true
	}
	return removed
}

// subscribed reports whether a session watches any inode.
func (x *watchHub) subscribed(id ids.Session) bool {
	x.eventMu.Lock()
	defer x.eventMu.Unlock()
	w := x.watchers[id]
	return w != nil && len(w.set) > 0
}
