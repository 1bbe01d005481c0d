package client

import (
	"context"
	"math"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/change"
	"github.com/unum-os/unum/internal/fs/client/session"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// The journal merges and reorders changes, and has no closes. The client therefore records each change once more, as
// an event for inotify watchers. It does so even if nobody seems to watch, because watches are discovered late.

const (
	// watchedAfter is how soon a watched change is flushed, unless the last flush took longer. watchedWriteAfter is
	// the same for a file that is still being written.
	watchedAfter, watchedWriteAfter = 5 * time.Millisecond, 200 * time.Millisecond
	// reportLimit bounds a report, which delays the next background flush.
	reportLimit = 5 * time.Second
)

// recorder holds the events that the leader does not have yet. Its mutex is a leaf.
type recorder struct {
	timer *time.Timer // asks for a flush
	acked uint64      // Session.Acked at the last report; only the flusher uses it

	mu     sync.Mutex
	log    change.Log
	filter change.Filter
	due    clock.Instant // when timer fires; 0 if it is not set
	took   time.Duration // the last flush with events
}

func newRecorder(flush func()) *recorder {
	r := &recorder{timer: time.AfterFunc(math.MaxInt64, flush)}
	r.timer.Stop()
	return r
}

func (r *recorder) add(e change.Event) {
	r.mu.Lock()
	defer r.mu.Unlock()
	e.At = clock.Now()
	switch r.log.Add(&e); {
	case len(r.log.Data) > change.MaxReport/2 && len(r.filter) == 0: // a flush would commit files that may yet be removed
		r.log = change.Log{Data: r.log.Data[:0], Lost: true}
	case len(r.log.Data) > change.MaxReport/2:
		r.flushIn(e.At, 0)
	case !r.filter.Matches(&e):
	case e.Kind == change.Modify:
		r.flushIn(e.At, max(watchedWriteAfter, r.took))
	default:
		r.flushIn(e.At, max(watchedAfter, r.took))
	}
}

// flushIn sets the timer, unless it fires earlier. The caller holds r.mu.
func (r *recorder) flushIn(now clock.Instant, d time.Duration) {
	if at := now.Add(min(d, flushEvery)); r.due == 0 || at < r.due {
		r.due = at
		r.timer.Reset(at.Sub(now))
	}
}

// fromKernel reports whether this node's kernel raises the events of a request by itself.
func fromKernel(req vfs.Request) bool { return req.Origin != nil && !req.InProcess }

// note records a change of an inode under its last known name. The caller holds in.mu.
func (r *recorder) note(kind change.Kind, in *inode, local bool) {
	e := change.Event{Kind: kind, Ino: in.ino, Local: local}
	if in.parent != 0 && in.name != "" && in.name != "." && in.name != ".." {
		e.Dir, e.Name = in.parent, in.name
	}
	e.Describe(&in.attr)
	r.add(e)
}

// noteLocal records an operation that was made in the cache. The caller holds the locks of ins.
func (r *recorder) noteLocal(req vfs.Request, op *meta.Op, ins []*inode) {
	e := change.OfOp(op)
	for _, in := range ins {
		switch {
		case in.ino != e.Ino || e.Kind == 0:
		case e.Kind.ChangesNames():
			e.Local = fromKernel(req)
			e.Describe(&in.attr)
			r.add(e)
		default:
			r.note(e.Kind, in, fromKernel(req))
		}
	}
}

// noteExecuted records the events of operations that the leader has executed.
func (bl *backlog) noteExecuted(events []change.Event, local bool) {
	for _, e := range events {
		if e.Local = local; e.Dir == 0 && !e.Kind.ChangesNames() {
			in := bl.inodes.get(e.Ino)
			in.mu.Lock()
			if meta.CheckName(in.name) == nil && in.parent != 0 {
				e.Dir, e.Name = in.parent, in.name
			}
			in.mu.Unlock()
		}
		bl.events.add(e)
	}
}

// noteAtLeader records an operation of atLeader.
func (bl *backlog) noteAtLeader(req vfs.Request, op *meta.Op, r *meta.Result, m *effects) {
	events := change.AppendResult(nil, op, r)
	if len(m.first) > 0 && len(events) > 0 { // Publish replaces a file in one step, as a rename does
		e := &events[0]
		e.Kind, e.Dir, e.Name, e.ToDir, e.ToName, e.Replaced = change.Move, 0, "", e.Dir, e.Name, m.judged.Ino
	}
	bl.noteExecuted(events, fromKernel(req))
}

// noteCommit records an atomic commit, which publishes what this node's programs have done earlier.
func (bl *backlog) noteCommit(ops []meta.Op, results []meta.Result) {
	var c change.Commit
	c.Add(ops, results) // a commit has too few operations to lose any
	for _, e := range c.Events() {
		in := bl.inodes.get(e.Ino)
		in.mu.Lock()
		open := in.open.count > 0
		in.mu.Unlock()
		if e.Kind != change.Close || !open { // otherwise Release records it
			bl.noteExecuted([]change.Event{e}, true)
		}
	}
}

// onWatched takes a new filter from the leader.
func (r *recorder) onWatched(_ context.Context, _ ids.Node, req []byte) (any, error) {
	q, err := decode[server.WatchedRequest](req)
	if err != nil {
		return nil, err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.filter = q.Filter; len(q.Filter) > 0 && !r.log.Empty() {
		r.flushIn(clock.Now(), 0)
	}
	return server.Empty{}, nil
}

// flushAndReport flushes, and then reports the events that were recorded before. No watcher hears of a change that a
// crash could still undo.
func (fl *flusher) flushAndReport(ctx context.Context) error {
	r, began := fl.backlog.events, clock.Now()
	r.mu.Lock()
	log := r.log
	r.log, r.due = change.Log{}, 0
	r.timer.Stop()
	r.mu.Unlock()
	err := fl.flush(ctx, vfs.Request{})
	// A commit may have no events, if it has failed or concerns a nameless file. The leader still waits for a report.
	acked, empty := fl.sess.Acked(), log.Empty()
	if empty && acked <= max(r.acked, 1) {
		return err
	}
	r.acked = acked
	if len(log.Data) > 0 && fl.lostSince(log.First) {
		log = change.Log{Lost: true}
	}
	failed, took := err, clock.Now().Sub(began)
	if failed == nil {
		ctx, cancel := context.WithTimeout(ctx, reportLimit)
		defer cancel()
		attempts := 0
		_, _, failed = session.Ask[server.Empty](ctx, fl.sess, server.MethodReport, func(k server.Caller) any {
			r.mu.Lock()
			defer r.mu.Unlock()
			if attempts++; attempts > 1 && !empty { // the first attempt may have arrived
				log = change.Log{Lost: true}
			}
			return server.ReportRequest{Caller: k, Events: log.Data, Now: clock.Now(), Lost: log.Lost, More: !r.log.Empty(), Filter: r.filter.Sum()}
		})
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.took, r.log.Lost = took, r.log.Lost || failed != nil && !empty
	return err
}

// Watch makes a request for a volume's events. It fails if the session or its leader changes meanwhile.
func (t *Tree) Watch(ctx context.Context, v ids.Volume, q server.WatchRequest) (server.WatchReply, error) {
	return on(t, ctx, v.Root(), func(c *Client) (server.WatchReply, error) {
		ctx, cancel := context.WithTimeout(ctx, 2*server.WatchWait)
		defer cancel()
		first, err := c.sess.Await(ctx)
		if err != nil {
			return server.WatchReply{}, err
		}
		go func() { // a leader that has died does not end the call
			for clock.Sleep(ctx, server.RenewEvery) {
				if now, _ := c.sess.Current(); now != first {
					cancel()
				}
			}
		}()
		r, _, err := session.Ask[server.WatchReply](ctx, c.sess, server.MethodWatch, func(k server.Caller) any { q.Caller = k; return q })
		return r, err
	})
}

// Written returns the files that this node has open for writing.
func (t *Tree) Written() map[ids.Inode]bool {
	open := map[ids.Inode]bool{}
	for _, c := range t.clients() {
		for _, h := range c.handles.all() {
			if h.writes() {
				open[h.in.ino] = true
			}
		}
	}
	return open
}

// Survey returns the committed state of a volume's inodes, without leases.
func (t *Tree) Survey(ctx context.Context, v ids.Volume, q server.SurveyRequest) (server.SurveyReply, error) {
	return on(t, ctx, v.Root(), func(c *Client) (server.SurveyReply, error) {
		ctx, cancel := c.sess.Bounded(ctx)
		defer cancel()
		r, _, err := session.Ask[server.SurveyReply](ctx, c.sess, server.MethodSurvey, func(k server.Caller) any { q.Caller = k; return q })
		return r, err
	})
}
