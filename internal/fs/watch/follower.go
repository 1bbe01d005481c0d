package watch

import (
	"cmp"
	"context"
	"math"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/backoff"
	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/notify"
	"github.com/unum-os/unum/internal/fs/change"
	"github.com/unum-os/unum/internal/fs/fusefs"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/fs/vfs"
)

const (
	// presumeFor is how long a program has to watch a new subdirectory.
	presumeFor = 3 * time.Second
	// headStart bounds the pause between the events of a new directory and of its first entry. Without the writer's
	// own pause, a recursive watcher would miss more than it does locally.
	headStart = 100 * time.Millisecond
	// maxProbes bounds the files whose leases one comparison recalls, to learn whether they are closed.
	maxProbes = 1024
	// compareRest is how many times as long as a comparison took the next one waits, up to maxRetry.
	compareRest = 4
	// minRetry and maxRetry bound the pause after a failure.
	minRetry, maxRetry = 50 * time.Millisecond, 2 * time.Second
)

// watch is an inode that programs watch.
type watch struct {
	node  ids.Inode
	since clock.Instant // from when it needs past events; 0 if it needs none
	again bool          // see server.Watch
	stays []change.Stay // likewise
	sent  bool          // the leader has it

	presumed clock.Instant // since when; 0 if a scan has found it
	made     clock.Instant // of a presumed one: the time of that event, on the leader's clock
}

// follower raises the events of one volume.
type follower struct {
	s       *Service
	volume  ids.Volume
	changed notify.Signal // there is something to tell the leader

	stream, seq, ack uint64
	gap              bool
	compareAt        clock.Instant // the earliest time for the next comparison
	adjustsUntil     clock.Instant // until then, programs may be adding watches in a tree that has moved

	mu      sync.Mutex
	watches map[ids.Inode]*watch
	removed []ids.Inode // the leader still has them
	model   *model
}

// update takes the result of a scan that began at an instant.
func (f *follower) update(found map[ids.Inode]*watch, began clock.Instant) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for ino, w := range f.watches {
		if found[ino] == nil && (w.presumed == 0 || began.Sub(w.presumed) > presumeFor) {
			delete(f.watches, ino)
			f.removed = append(f.removed, ino)
			f.changed.Notify()
		}
	}
	for ino, w := range found {
		if known := f.watches[ino]; known != nil && !w.again {
			known.node, known.presumed = w.node, 0
			continue
		}
		if f.model.items[ino] != nil && !w.again { // from the previous process
			w.since = 0
		}
		f.watches[ino] = w
		f.changed.Notify()
	}
	for ino := range f.model.items {
		if f.watches[ino] == nil {
			f.model.remove(ino)
		}
	}
}

// run follows the volume until ctx ends or nothing is watched.
func (f *follower) run(ctx context.Context) {
	f.stream = rand.Uint64()
	for delay := backoff.New(minRetry, maxRetry); ctx.Err() == nil; {
		err := f.step(ctx)
		if f.s.retire(f, err != nil) {
			return
		}
		if err == nil {
			delay = backoff.New(minRetry, maxRetry)
		} else if delay.Wait(ctx) {
			f.s.cfg.Log.Debug("cannot follow file events", "volume", uint64(f.volume), "err", err)
		}
	}
}

// step makes one request, and raises its events.
func (f *follower) step(ctx context.Context) error {
	q, added, complete := f.request()
	changes := len(q.Add)+len(q.Remove) > 0
	if f.gap && !changes {
		return f.closeGap(ctx)
	}
	poll, cancel := context.WithCancel(ctx)
	defer cancel()
	var waiter sync.WaitGroup
	if !changes {
		waiter.Go(func() {
			select {
			case <-f.changed:
				cancel()
			case <-poll.Done():
			}
		})
	}
	r, err := f.s.cfg.Files.Watch(poll, f.volume, q)
	interrupted := poll.Err() != nil
	cancel()
	waiter.Wait()
	if err != nil {
		if interrupted {
			return nil
		}
		return err
	}
	if len(r.Events) > 0 && clock.Now() < f.adjustsUntil && f.lacksWatches(ctx, added) {
		return nil // without an acknowledgement, the events come again, in order with those of the new watches
	}
	since := f.answered(&q, &r, added)
	if r.Unknown {
		return nil
	}
	events, err := change.Decode(r.Events)
	if err == nil {
		err = f.learn(ctx, since, r.Complete)
	}
	if err == nil {
		err = f.raise(ctx, events, true)
	}
	f.mu.Lock()
	for _, w := range added {
		if w.sent = err == nil; w.sent { // otherwise it asks for its past events again
			w.since, w.again, w.stays = 0, false, nil
		}
	}
	f.mu.Unlock()
	if f.gap = f.gap || r.Gap || err != nil; err == nil && f.gap && complete { // changes may never cease
		return f.closeGap(ctx)
	}
	return err
}

// lacksWatches scans, and reports whether other watches than those in added wait for past events.
func (f *follower) lacksWatches(ctx context.Context, added []*watch) bool {
	f.s.scanNow(ctx)
	f.mu.Lock()
	defer f.mu.Unlock()
	if len(added) == server.MaxWatchChanges { // another request could not have them either
		return false
	}
	for _, w := range f.watches {
		if !w.sent && w.since != 0 && !slices.Contains(added, w) {
			return true
		}
	}
	return false
}

// request returns the next request, and the watches that it adds. complete says that it has all changes.
func (f *follower) request() (q server.WatchRequest, added []*watch, complete bool) {
	select {
	case <-f.changed:
	default:
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	f.seq++
	q = server.WatchRequest{Stream: f.stream, Seq: f.seq, Ack: f.ack, Remove: slices.Clone(f.removed[:min(len(f.removed), server.MaxWatchChanges)])}
	if len(q.Remove) < len(f.removed) { // a later removal must not undo an addition
		return q, nil, false
	}
	for ino, w := range f.watches {
		if w.sent {
			continue
		}
		if len(added) == server.MaxWatchChanges {
			return q, added, false
		}
		a := server.Watch{Ino: ino, Again: w.again, Stays: w.stays}
		if w.since != 0 {
			a.Age = max(1, clock.Now().Sub(w.since))
		}
		q.Add, added = append(q.Add, a), append(added, w)
	}
	return q, added, true
}

// answered records a reply. It returns from when the added watches wanted past events, as times of day.
func (f *follower) answered(q *server.WatchRequest, r *server.WatchReply, added []*watch) map[ids.Inode]int64 {
	f.mu.Lock()
	defer f.mu.Unlock()
	if r.Unknown {
		f.stream, f.seq, f.ack, f.gap, f.removed = rand.Uint64(), 0, 0, true, nil
		for _, w := range f.watches {
			w.sent = false
		}
		return nil
	}
	f.ack, f.removed = q.Seq, f.removed[len(q.Remove):]
	since := map[ids.Inode]int64{}
	for i, w := range added {
		if w.since != 0 {
			since[q.Add[i].Ino] = clock.Cluster().Add(w.since.Sub(clock.Now())).UnixNano()
		}
		w.sent = true
	}
	return since
}

// learn adds new watches to the model. If the leader's history was too short for them, it raises events for what has
// changed before that history began.
func (f *follower) learn(ctx context.Context, since map[ids.Inode]int64, complete time.Duration) error {
	inos := f.subscribed(func(ino ids.Inode) bool { return f.model.items[ino] == nil || complete != 0 && since[ino] != 0 })
	if len(inos) == 0 {
		return nil
	}
	until := clock.Cluster().Add(-complete).UnixNano()
	now, err := f.catchUp(ctx, inos, func(now *model) *difference {
		return compare(now.without(func(ino ids.Inode) int64 {
			if complete == 0 || since[ino] == 0 {
				return math.MaxInt64
			}
			return since[ino]
		}, until), now)
	})
	if err == nil {
		f.edit(func() { f.model.adopt(now) })
	}
	return err
}

// closeGap raises events for all that differs from the model.
func (f *follower) closeGap(ctx context.Context) error {
	clock.Sleep(ctx, max(0, f.compareAt.Sub(clock.Now())))
	began := clock.Now()
	now, err := f.catchUp(ctx, f.subscribed(func(ids.Inode) bool { return true }), func(now *model) *difference {
		f.mu.Lock()
		defer f.mu.Unlock()
		return compare(f.model, now)
	})
	if err == nil {
		f.edit(func() { f.model = now })
		f.gap, f.compareAt = false, clock.Now().Add(min(compareRest*clock.Now().Sub(began), maxRetry))
	}
	return err
}

func (f *follower) edit(do func()) {
	f.mu.Lock()
	defer f.mu.Unlock()
	do()
	f.s.unsaved.Notify()
}

// subscribed lists the inodes that the leader has, and for which want holds. It calls want with f.mu held.
func (f *follower) subscribed(want func(ids.Inode) bool) (inos []ids.Inode) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for ino, w := range f.watches {
		if w.sent && want(ino) {
			inos = append(inos, ino)
		}
	}
	return inos
}

// catchUp returns the state of inodes, after it has raised the events that differ finds in it.
func (f *follower) catchUp(ctx context.Context, inos []ids.Inode, differ func(*model) *difference) (*model, error) {
	for probed := false; ; probed = true {
		now, err := f.survey(ctx, inos)
		if err != nil {
			return nil, err
		}
		d := differ(now)
		if probed || len(d.open) == 0 {
			for _, ino := range d.open {
				now.unclosed[ino] = true
			}
			return now, f.raise(ctx, d.events(), false)
		}
		for _, ino := range d.open[:min(len(d.open), maxProbes)] { // the recall tells the leader whether it is open
			if _, err := f.s.cfg.Files.GetAttr(ctx, vfs.Request{InProcess: true}, ino); err != nil && !errs.Has(err, errs.NotFound) {
				break
			}
		}
	}
}

func (f *follower) survey(ctx context.Context, inos []ids.Inode) (*model, error) {
	m, written := newModel(), f.s.cfg.Files.Written() // the leader does not count this node's open files
	for after := ""; len(inos) > 0; {
		r, err := f.s.cfg.Files.Survey(ctx, f.volume, server.SurveyRequest{Inos: inos[:min(len(inos), server.MaxWatchChanges)], After: after})
		if err != nil {
			return nil, err
		}
		n := len(r.Found)
		if n == 0 || n > len(inos) || r.More && len(r.Found[n-1].Entries) == 0 {
			return nil, errs.E(errs.Corrupt, "list watched files", "", "%d results for %d inodes", n, len(inos))
		}
		for i, s := range r.Found {
			s.Self.Open = s.Self.Open || written[s.Self.Ino]
			for j, e := range s.Entries {
				s.Entries[j].Open = e.Open || written[e.Ino]
			}
			m.add(inos[i], s)
		}
		if after = ""; r.More && !m.items[inos[n-1]].partial {
			n--
			after = r.Found[n].Entries[len(r.Found[n].Entries)-1].Name
		}
		inos = inos[n:]
	}
	return m, nil
}

// raise has the kernel raise events. With apply, they also change the model.
func (f *follower) raise(ctx context.Context, events []change.Event, apply bool) error {
	record := func(e *change.Event) {
		f.edit(func() {
			if f.presume(e); apply {
				f.model.apply(e)
			}
		})
	}
	for ; len(events) > 0 && events[0].Local; events = events[1:] { // these need no call on the mount
		f.translate(&events[0])
		record(&events[0])
	}
	if len(events) == 0 {
		return nil
	}
	// A recursive watcher reacts to a moved directory by watching the tree in it, whose recent history is not for it.
	if slices.ContainsFunc(events, movesDir) {
		f.s.scanNow(ctx)
		defer func() { f.adjustsUntil = clock.Now().Add(presumeFor) }()
	}
	f.s.replaying.Add(1)
	defer f.s.replaying.Add(-1)
	if f.s.paused() {
		return errPaused
	}
	cfg := &f.s.cfg
	for _, e := range events {
		// A moved directory must have left its old name before that is replayed, or the kernel would drop its mounts.
		if movesDir(e) {
			if known, _ := cfg.Mount.InvalidateInode(cfg.Node(e.Ino), -1, 0); known {
				_ = cfg.Mount.Visit(cfg.Node(e.ToDir), e.ToName) // it may have moved on
			}
		}
	}
	isOpen := func(node ids.Inode) bool {
		ino := cfg.Inode(node)
		return ino == 0 || len(cfg.Files.Handles(ino)) > 0 // the client does not know the files that were made offline
	}
	return cfg.Mount.Replay(ctx, fusefs.Files{Inode: cfg.Inode, IsOpen: isOpen}, func(r *fusefs.Replayer) error {
		for _, e := range events {
			shown, at := f.translate(&e)
			if !e.Local && (shown.Watched || e.Kind.ChangesNames() || shown.Dir != 0) {
				if wait := at.Sub(clock.Now()); wait > 0 {
					clock.Sleep(ctx, wait)
				}
				if f.s.paused() {
					return errPaused
				}
				if err := cmp.Or(ctx.Err(), r.Raise(shown)); err != nil {
					return err
				}
			}
			record(&e)
		}
		return nil
	})
}

// movesDir reports whether another node has moved a directory.
func movesDir(e change.Event) bool {
	return e.Kind == change.Move && e.IsDir && e.ToDir != 0 && !e.Local
}

var errPaused = errs.E(errs.Unavailable, "raise events", "", "the daemon is about to restart")

// translate completes an event, and returns it as the kernel must raise it, and not before when.
func (f *follower) translate(e *change.Event) (shown fusefs.Event, at clock.Instant) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.model.locate(e)
	node := func(ino ids.Inode, unwatched bool) ids.Inode {
		w := f.watches[ino]
		switch {
		case w != nil && w.presumed != 0:
			at = max(at, w.presumed.Add(min(e.At.Sub(w.made), headStart)))
			return w.node
		case w != nil:
			return w.node
		case unwatched && ino != 0:
			return f.s.cfg.Node(ino)
		}
		return 0
	}
	shown = fusefs.Event{Event: *e, Watched: f.watches[e.Ino] != nil, Target: node(e.ToDir, true)}
	shown.Ino, shown.Replaced, shown.Dir, shown.ToDir = node(e.Ino, true), node(e.Replaced, true), node(e.Dir, false), node(e.ToDir, false)
	return shown, at
}

// presume watches the directory to which an event has given a name in a watched one. The caller holds f.mu.
func (f *follower) presume(e *change.Event) {
	if dir, parent := e.NewDir(); f.watches[parent] != nil && f.watches[dir] == nil && len(f.watches) < change.MaxWatches {
		f.watches[dir] = &watch{node: f.s.cfg.Node(dir), presumed: clock.Now(), made: e.At}
	}
}
