package server

import (
	"context"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/notify"
	"github.com/unum-os/unum/internal/fs/change"
	"github.com/unum-os/unum/internal/fs/lease"
	"github.com/unum-os/unum/internal/fs/meta"
)

const (
	// reportWithin is how long after a commit its events count as lost. A client reports every two seconds.
	reportWithin = 6 * time.Second
	// announceEvery is the least time between two filters for one session.
	announceEvery = 50 * time.Millisecond
	// maxAbandoned bounds watchHub.abandoned.
	maxAbandoned = 32
)

// watchHub collects the file events that writers report, and passes them on to watchers.
type watchHub struct {
	*tenure
	sessions *sessionTable
	leases   leaseRecords
	guard    *clientGuard

	news notify.Broadcast // of history and watchers

	eventMu  sync.Mutex // taken after tenure.mu
	history  change.History
	watchers map[ids.Session]*watcher
	version  uint64 // counts the changes of subscriptions
	writers  map[ids.Session]*writer

	watched   []ids.Inode // by anybody, as of watchedAt; read-only
	watchedAt uint64

	// tenure.mu guards these.
	abandoned []abandonment
	forgotten int64 // the time of the latest abandonment that is not listed, whose reach is unknown
}

func newWatchHub(t *tenure, sessions *sessionTable, leases leaseRecords, guard *clientGuard) *watchHub {
	x := &watchHub{tenure: t, sessions: sessions, leases: leases, guard: guard,
		watchers: map[ids.Session]*watcher{}, writers: map[ids.Session]*writer{}}
	x.history.Complete = clock.Now()
	return x
}

// inheritAbandoned records when a session's changes were last lost in an earlier term. The reach of that session is
// unknown. The caller has applied the entries of those terms.
func (x *watchHub) inheritAbandoned(last *atomic.Int64) {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.forgotten = last.Load()
}

// abandonment says that the files which a session could write may lack their last changes.
type abandonment struct {
	by    ids.Session
	reach lease.Reach
	open  []ids.Inode // sorted; a writer between two writes has no lease if another node has just looked at the file
	at    int64       // a file with a later mtime has been written again
}

func (b abandonment) covers(ino ids.Inode) bool {
	_, open := slices.BinarySearch(b.open, ino)
	return open || b.reach.Covers(ino, Write)
}

// recordAbandoned records that a session's pending changes may be lost, so that no comparison reports its files as complete.
func (x *watchHub) recordAbandoned(id ids.Session) {
	x.mu.Lock()
	defer x.mu.Unlock()
	reach, open := x.leases.Reach(id), x.leases.OpenedBy(id)
	if a := x.sessions.detachedOf(id); a != nil {
		reach, open = a.reach, a.open
	} else if ss := x.sessions.get(id); ss != nil && !ss.reported { // it has not reported its leases to this leader
		reach = lease.Everywhere()
	}
	if len(reach.Write.Parts)+len(open) > 0 {
		x.abandoned = slices.DeleteFunc(x.abandoned, func(a abandonment) bool { return a.by == id })
		if len(x.abandoned) == maxAbandoned {
			x.forgotten, x.abandoned = max(x.forgotten, x.abandoned[0].at), x.abandoned[1:]
		}
		x.abandoned = append(x.abandoned, abandonment{id, reach, open, clock.Cluster().UnixNano()})
	}
}

// incomplete reports whether a file may lack the last changes of a failed writer. The caller holds tenure.mu.
func (x *watchHub) incomplete(a *meta.Attr) bool {
	last := max(a.Mtime, a.Btime) // programs give new files old mtimes
	return last <= x.forgotten || slices.ContainsFunc(x.abandoned, func(b abandonment) bool { return last <= b.at && b.covers(a.Ino) })
}

// writer is a session as a source of events.
type writer struct {
	owes       clock.Instant // since when it has committed changes without reporting; 0 if it has none
	filter     uint32        // the Sum of the one that it has
	version    uint64        // of the subscriptions, for which that filter is right
	announcing bool
	removed    []ids.Inode // of a client node: the latest directories that it has removed, and could change before
}

func (x *watchHub) writer(id ids.Session) *writer {
	if x.writers[id] == nil {
		x.writers[id] = &writer{}
	}
	return x.writers[id]
}

// committed notes that a session owes the events of its operations.
func (x *watchHub) committed(by ids.Session, ops []meta.Op) {
	for i := range ops {
		// The daemon's own extended attributes have no events.
		if op := &ops[i]; by != 0 && change.OfOp(op).Kind != 0 && op.Kind != meta.OpSetXattr && op.Kind != meta.OpRemoveXattr {
			x.eventMu.Lock()
			defer x.eventMu.Unlock()
			if w := x.writer(by); w.owes == 0 {
				w.owes = clock.Awake()
			}
			return
		}
	}
}

// report takes the events of a session.
func (s *Server) report(ctx context.Context, from ids.Node, q *ReportRequest) (Empty, error) {
	l, err := s.enter(ctx, from, &q.Caller)
	if err != nil {
		return Empty{}, err
	}
	if len(q.Events) > change.MaxReport {
		return Empty{}, errs.E(errs.TooLarge, "report", "", "%d bytes of events, limit %d", len(q.Events), change.MaxReport)
	}
	l.watches.report(from, q)
	return Empty{}, nil
}

// report adds the events that a session reports to the history.
func (x *watchHub) report(from ids.Node, q *ReportRequest) {
	x.eventMu.Lock()
	defer x.eventMu.Unlock()
	w := x.writer(q.Session)
	if w.owes = 0; q.More {
		w.owes = clock.Awake()
	}
	if w.filter != q.Filter { // the client has restarted, or has it from another leader
		w.filter, w.version = q.Filter, x.version-1
	}
	x.add(change.Report{Session: q.Session, Node: from, Skew: clock.Now().Sub(q.Now), Data: q.Events, Lost: q.Lost})
}

// add appends to the history. The caller holds x.eventMu.
func (x *watchHub) add(r change.Report) {
	if r.Arrived = clock.Now(); len(r.Data) > 0 || r.Lost {
		x.history.Add(r)
		x.news.Notify()
	}
}

// publish adds the events of a transaction that has been applied whole.
func (x *watchHub) publish(c *change.Commit) {
	log, now := change.Log{Lost: c.Lost}, clock.Now()
	for _, e := range c.Events() {
		e.At = now
		log.Add(&e)
	}
	x.eventMu.Lock()
	defer x.eventMu.Unlock()
	x.add(change.Report{Data: log.Data, Lost: log.Lost})
}

// maintain forgets what has expired, declares overdue events lost, and updates the writers' filters.
func (x *watchHub) maintain() {
	x.mu.Lock()
	defer x.mu.Unlock()
	now := clock.Awake()
	x.eventMu.Lock()
	defer x.eventMu.Unlock()
	x.history.Trim(clock.Now())
	for id, w := range x.watchers {
		if x.sessions.get(id) == nil || now.Sub(w.asked) > watcherLasts {
			delete(x.watchers, id)
			x.version++
		}
	}
	for id, w := range x.writers {
		if w.owes != 0 && (x.sessions.get(id) == nil || now.Sub(w.owes) > reportWithin) {
			w.owes = 0
			x.add(change.Report{Lost: true})
		}
		if x.sessions.get(id) == nil {
			delete(x.writers, id)
		}
	}
	for id, ss := range x.sessions.all() {
		if w := x.writer(id); w.version != x.version && !w.announcing && !ss.away {
			w.announcing = true
			x.spawn(func() { x.sendFilter(ss, w) })
		}
	}
}

// sendFilter sends a session filters until it has the current one. After a failure, maintain starts it again.
func (x *watchHub) sendFilter(ss *session, w *writer) {
	x.eventMu.Lock()
	defer x.eventMu.Unlock()
	for ok := true; ok && w.version != x.version; {
		if x.watchedAt != x.version { // once for all sessions, because commits wait for x.eventMu
			x.watched, x.watchedAt = nil, x.version
			for _, other := range x.watchers {
				x.watched = slices.AppendSeq(x.watched, maps.Keys(other.set))
			}
		}
		inos, version, has := x.watched, x.version, w.filter
		x.eventMu.Unlock()
		ctx, cancel := context.WithTimeout(x.ctx, Term)
		q := WatchedRequest{Caller: x.callerFor(ss.id), Filter: x.guard.filterFor(ctx, ss, inos)}
		if q.Filter.Sum() != has {
			_, err := x.cfg.Peers.Call(ctx, ss.node, MethodWatched, q, nil, &Empty{})
			ok = err == nil
		}
		cancel()
		ok = ok && clock.Sleep(x.ctx, announceEvery)
		if x.eventMu.Lock(); ok {
			w.version, w.filter = version, q.Filter.Sum()
		}
	}
	w.announcing = false
}
