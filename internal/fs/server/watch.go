package server

import (
	"context"
	"maps"
	"slices"
	"syscall"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/change"
	"github.com/unum-os/unum/internal/fs/lease"
	"github.com/unum-os/unum/internal/fs/meta"
)

const (
	// gatherFor is how long a reply waits for further reports, so that the events of several writers are in order.
	gatherFor = 15 * time.Millisecond
	// gatherFirst replaces it for past events, which writers report only when they hear of the watch.
	gatherFirst = 100 * time.Millisecond
	// watcherLasts is how long a subscription outlives its last request.
	watcherLasts = 2 * time.Minute
	// watchPage is from how many bytes of reports on a reply is full.
	watchPage = 128 << 10
	// surveyedPage is from how many inodes and entries on a reply is full.
	surveyedPage = 1024
)

// watcher is a session's subscription. Its position in the history stays at the leader, because it would tell a client
// node how busy the volume is. watchHub.eventMu guards it.
type watcher struct {
	stream, seq uint64 // of the latest request
	asked       clock.Instant
	set         change.Subscription
	readable    map[ids.Inode]bool          // of a client node: the last check of each watched inode
	stays       map[ids.Inode][]change.Stay // of each watch that the node has added itself; see Watch
	at          uint64                      // the first report that the node may not have
	replied     uint64                      // the request that was answered last
	sent        uint64                      // what at becomes when that reply is acknowledged
}

// eventFilter removes what a receiver may not see.
type eventFilter func([]change.Event) ([]change.Event, error)

func (s *Server) watch(ctx context.Context, from ids.Node, q *WatchRequest) (WatchReply, error) {
	l, err := s.enter(ctx, from, &q.Caller)
	if err != nil {
		return WatchReply{}, err
	}
	return l.watches.serve(ctx, q, func(all []change.Event) ([]change.Event, error) { return all, nil })
}

// serve serves a WatchRequest. A request that is repeated with the same Ack gets the same events.
func (x *watchHub) serve(ctx context.Context, q *WatchRequest, visible eventFilter) (r WatchReply, err error) {
	if max(len(q.Add), len(q.Remove)) > MaxWatchChanges {
		return r, errs.E(errs.TooLarge, "watch", "", "more than %d changes", MaxWatchChanges)
	}
	ctx, cancel := context.WithTimeout(ctx, WatchWait)
	defer cancel()
	defer context.AfterFunc(x.ctx, cancel)()
	w, added := x.subscribe(q)
	if w == nil {
		return WatchReply{Unknown: true}, nil
	}
	changes := len(q.Add)+len(q.Remove) > 0
	var events []change.Event
	if changes {
		x.maintain()
	}
	if len(added) > 0 {
		clock.Sleep(ctx, gatherFirst)
		events, r.Complete = x.past(w, q, added)
	}
	for {
		news := x.news.Wait()
		x.eventMu.Lock()
		reports, next, gap := x.history.From(w.at, watchPage)
		x.eventMu.Unlock()
		merged := change.Merge(reports, q.Session)

		x.eventMu.Lock()
		watched := len(w.set)
		for _, e := range w.set.Select(merged) { // a job's previous node may report after the job has arrived
			e.Local = e.Local || e.ReadBy(func(ino ids.Inode) ([]change.Stay, bool) { stays, ok := w.stays[ino]; return stays, ok })
			events = append(events, e)
		}
		grown := len(w.set) != watched
		if grown {
			x.version++
		}
		x.eventMu.Unlock()
		if grown {
			x.maintain()
		}
		if events, err = visible(events); err != nil {
			return r, err
		}

		x.eventMu.Lock()
		done, superseded := len(events) > 0 || gap || changes || ctx.Err() != nil, w.seq != q.Seq
		switch {
		case superseded:
		case done:
			w.replied, w.sent = q.Seq, next
		default:
			w.at, w.sent = next, next
		}
		idle := next == x.history.End()
		x.eventMu.Unlock()
		if superseded {
			return r, errs.E(errs.Interrupted, "watch", "", "a later request has replaced this one")
		}
		if done {
			r.Events, r.Gap = change.Encode(events), gap
			return r, nil
		}
		if idle {
			select {
			case <-news:
				clock.Sleep(ctx, gatherFor)
			case <-ctx.Done():
			}
		}
	}
}

// subscribe applies a request to its watcher, which is nil if there is none. added has the watches that ask for past events.
func (x *watchHub) subscribe(q *WatchRequest) (w *watcher, added change.Subscription) {
	x.eventMu.Lock()
	defer x.eventMu.Unlock()
	if w = x.watchers[q.Session]; q.Ack == 0 && (w == nil || w.stream != q.Stream) {
		w = &watcher{stream: q.Stream, set: change.Subscription{}, readable: map[ids.Inode]bool{}, stays: map[ids.Inode][]change.Stay{},
			at: x.history.End(), sent: x.history.End()}
		x.watchers[q.Session] = w
	}
	if w == nil || w.stream != q.Stream || q.Seq < w.seq {
		return nil, nil
	}
	if w.seq, w.asked = q.Seq, clock.Awake(); q.Ack == w.replied {
		w.at = w.sent
	}
	x.news.Notify() // ends the previous request
	for _, ino := range q.Remove {
		delete(w.set, ino)
		delete(w.readable, ino)
		delete(w.stays, ino)
	}
	added, now := change.Subscription{}, clock.Now()
	for _, a := range q.Add {
		_, has := w.set[a.Ino]
		if a.Ino == 0 || !has && len(w.set) >= change.MaxWatches {
			continue
		}
		switch w.readable[a.Ino], w.stays[a.Ino] = true, a.Stays; {
		case a.Age > 0:
			since := now.Add(-min(a.Age, time.Hour))
			w.set[a.Ino], added[a.Ino] = since, since
		case !has:
			w.set[a.Ino] = 0
		}
	}
	if len(q.Add)+len(q.Remove) > 0 {
		x.version++
	}
	return w, added
}

// past returns the events of added watches that the watcher has passed over, and WatchReply.Complete.
func (x *watchHub) past(w *watcher, q *WatchRequest, added change.Subscription) (events []change.Event, complete time.Duration) {
	x.eventMu.Lock()
	reports, from := x.history.Before(w.at), x.history.Complete
	x.eventMu.Unlock()
	oldest := slices.Min(slices.Collect(maps.Values(added)))
	if oldest < from {
		complete = max(1, clock.Now().Sub(from))
	}
	reports = slices.DeleteFunc(reports, func(r change.Report) bool { return r.Arrived < oldest })
	events = added.Select(change.Merge(reports, q.Session))
	again, stays := change.Subscription{}, map[ids.Inode][]change.Stay{}
	for _, a := range q.Add {
		if a.Ino != 0 && a.Age > 0 {
			stays[a.Ino] = a.Stays
		}
		if a.Again {
			again[a.Ino] = 0
		}
	}
	x.eventMu.Lock()
	defer x.eventMu.Unlock()
	earlier := change.Subscription{}
	for _, e := range events {
		for _, ino := range [...]ids.Inode{e.Ino, e.Dir, e.ToDir, e.Replaced} {
			if since, has := w.set[ino]; has {
				earlier[ino] = since
			}
		}
	}
	for ino, since := range added {
		delete(earlier, ino)
		if _, has := w.set[ino]; !has && len(w.set) < change.MaxWatches {
			w.set[ino] = since
			x.version++
		}
	}
	for i := range events {
		e := &events[i]
		e.Local = e.Local && !again.Covers(e) || e.ReadBy(func(ino ids.Inode) ([]change.Stay, bool) { list, ok := stays[ino]; return list, ok })
	}
	return slices.DeleteFunc(events, func(e change.Event) bool { return earlier.Covers(&e) && !again.Covers(&e) }), complete
}

func (s *Server) survey(ctx context.Context, from ids.Node, q *SurveyRequest) (SurveyReply, error) {
	l, err := s.enter(ctx, from, &q.Caller)
	if err != nil {
		return SurveyReply{}, err
	}
	return read(s.cfg.State, func(v meta.View) (SurveyReply, error) { return l.watches.survey(v, q, v.GetAttr) })
}

// survey serves a SurveyRequest. get returns the attributes of an inode that the caller may watch.
func (x *watchHub) survey(v meta.View, q *SurveyRequest, get func(ids.Inode) (meta.Attr, error)) (r SurveyReply, err error) {
	room, after := surveyedPage, q.After
	for _, ino := range q.Inos {
		a, err := get(ino)
		if err != nil && !denied(err) && !errs.Has(err, errs.NotFound) {
			return r, err
		}
		found := Surveyed{Denied: denied(err)}
		var entries []meta.Dirent
		if err == nil && a.Nlink > 0 {
			if found.Self = x.fileState(&a, "", q.Session); isDir(&a) {
				if entries, err = v.ReadDir(ino, after, listingPage+1); err != nil {
					return r, err
				}
			}
		}
		r.More = len(entries) > listingPage
		for _, e := range entries[:min(len(entries), listingPage)] {
			if a, err = v.GetAttr(e.Ino); err != nil {
				return r, err
			}
			found.Entries = append(found.Entries, x.fileState(&a, e.Name, q.Session))
		}
		r.Found, room, after = append(r.Found, found), room-1-len(entries), ""
		if r.More || room <= 0 {
			break
		}
	}
	return r, nil
}

// fileState describes a file for a survey.
func (x *watchHub) fileState(a *meta.Attr, name string, asker ids.Session) FileState {
	x.mu.Lock()
	defer x.mu.Unlock()
	open := slices.ContainsFunc(x.leases.Holders(a.Ino), func(h lease.Holder) bool { return h.Mode == Write }) ||
		slices.ContainsFunc(x.leases.Openers(a.Ino), func(s ids.Session) bool { return s != asker }) ||
		x.sessions.blocker(Read, []ids.Inode{a.Ino}) != nil ||
		x.incomplete(a)
	return FileState{Name: name, Ino: a.Ino, Type: a.Mode & syscall.S_IFMT, Mtime: a.Mtime, Ctime: a.Ctime, Btime: a.Btime, Open: open}
}
