package watch

import (
	"cmp"
	"context"
	"log/slog"
	"maps"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/notify"
	"github.com/unum-os/unum/internal/fs/change"
	"github.com/unum-os/unum/internal/fs/client"
	"github.com/unum-os/unum/internal/fs/fusefs"
	"github.com/unum-os/unum/internal/fs/server"
)

const (
	// scanRest is how many times its CPU time a scan rests afterwards, within minScanRest and maxScanRest. The latter is
	// also the time between scans while there are watches but no requests.
	scanRest                 = 150
	minScanRest, maxScanRest = 200 * time.Millisecond, 30 * time.Second
	// urgentRest replaces scanRest before a scan for which events wait, and they wait for scanWait at most.
	urgentRest, scanWait = 4, 2 * time.Second
	// cachedFor is how long after the last request a program can add a watch without another.
	cachedFor = server.Term
	// saveRest is how many times as long as it took a save rests afterwards, and minSaveRest at least.
	saveRest, minSaveRest = 30, time.Second
	// pauseWait is how long Pause waits.
	pauseWait = time.Second
)

// Store keeps a value for the next process.
type Store interface {
	SaveRecord(name string, v any) error
	LoadRecord(name string, v any) error
}

// Config is what a Service needs.
type Config struct {
	Files *client.Tree
	Mount *fusefs.Mount
	// Inode translates the kernel's node ID to the volume's inode number, or to 0. Node does the opposite.
	Inode, Node func(ids.Inode) ids.Inode
	// Store keeps the models under the name Record. It is nil if the mount ends with the process.
	Store     Store
	Record    string
	Inherited bool // the mount and its watches are from the previous process
	Log       *slog.Logger
}

// saved is the record in the Store.
type saved struct {
	Inos     []ids.Inode       `cbor:"1,keyasint"`
	States   []server.Surveyed `cbor:"2,keyasint"` // of each
	Unclosed []ids.Inode       `cbor:"3,keyasint,omitempty"`
}

// Service raises the events for one mount.
type Service struct {
	cfg         Config
	unsaved     notify.Signal
	urgent      chan chan struct{} // asks for a scan, which closes the channel
	pausedUntil atomic.Int64       // a clock.Instant
	replaying   atomic.Int32
	running     sync.WaitGroup

	mu        sync.Mutex
	followers map[ids.Volume]*follower
	arrivals  map[ids.Job]*arrival
}

// New returns a Service. It starts nothing.
func New(cfg Config) *Service {
	return &Service{cfg: cfg, unsaved: notify.NewSignal(), urgent: make(chan chan struct{}),
		followers: map[ids.Volume]*follower{}, arrivals: map[ids.Job]*arrival{}}
}

// Pause raises no events for some time, so that the process can exit without a call on its own mount.
// It waits briefly for the events in progress.
func (s *Service) Pause(d time.Duration) {
	began := clock.Now()
	s.pausedUntil.Store(int64(began.Add(d)))
	for s.replaying.Load() > 0 && clock.Now().Sub(began) < pauseWait {
		time.Sleep(time.Millisecond)
	}
}

func (s *Service) paused() bool { return clock.Now() < clock.Instant(s.pausedUntil.Load()) }

// Run finds watches and serves them until ctx ends.
func (s *Service) Run(ctx context.Context) error {
	select {
	case <-s.cfg.Mount.Ready():
	case <-ctx.Done():
		return nil
	}
	defer s.running.Wait()
	if s.cfg.Store != nil {
		s.running.Go(func() { s.keepSaved(ctx) })
	}
	var processes map[int]process
	var asked chan struct{}
	var previous clock.Instant // no watch that the next scan finds first is older
	for used, models := clock.Now(), s.load(); ctx.Err() == nil; models = nil {
		began := clock.Now()
		cost := cpuTime(func() {
			processes = scan(s.cfg.Mount.Device(), processes)
			s.distribute(ctx, s.collect(processes, previous, s.unserved(began)), began, models)
		})
		previous = began
		if asked != nil {
			close(asked)
		}
		clock.Sleep(ctx, min(urgentRest*cost, maxScanRest))
		asked, _ = s.rest(ctx, time.After(min(max(scanRest*cost, minScanRest), maxScanRest)-urgentRest*cost), nil)
		select {
		case <-s.cfg.Mount.Used():
			used = clock.Now()
		default:
		}
		if asked == nil && began.Sub(used) > cachedFor {
			var inUse bool
			if asked, inUse = s.rest(ctx, s.idleTimeout(), s.cfg.Mount.Used()); inUse {
				used = clock.Now()
				previous = max(previous, used.Add(-minScanRest))
			}
		}
	}
	return nil
}

// idleTimeout ends the wait for a request to the mount, if there are watches.
func (s *Service) idleTimeout() <-chan time.Time {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.followers) == 0 {
		return nil
	}
	return time.After(maxScanRest)
}

// rest waits for the timeout, for a signal on used, or until a follower asks for a scan.
func (s *Service) rest(ctx context.Context, timeout <-chan time.Time, used <-chan struct{}) (asked chan struct{}, inUse bool) {
	select {
	case <-used:
		inUse = true
	case asked = <-s.urgent:
	case <-timeout:
	case <-ctx.Done():
	}
	return asked, inUse
}

// scanNow waits for a new scan, so that a watch that is added afterwards gets no event from before the call.
func (s *Service) scanNow(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, scanWait)
	defer cancel()
	done := make(chan struct{})
	select {
	case s.urgent <- done:
	case <-ctx.Done():
	}
	select {
	case <-done:
	case <-ctx.Done():
	}
}

func cpuTime(f func()) time.Duration {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	before := readClock(unix.CLOCK_THREAD_CPUTIME_ID)
	f()
	return readClock(unix.CLOCK_THREAD_CPUTIME_ID) - before
}

// collect returns the watches of processes by volume. A new one is younger than its process and than the previous scan,
// unless it has arrived from another node.
func (s *Service) collect(processes map[int]process, previous clock.Instant, arrivals []arrival) map[ids.Volume]map[ids.Inode]*watch {
	found := map[ids.Volume]map[ids.Inode]*watch{}
	for pid, p := range processes {
		if len(p.nodes) == 0 {
			continue
		}
		since, stays := max(p.born, previous), []change.Stay(nil)
		i := slices.IndexFunc(arrivals, func(a arrival) bool { return a.has(pid) })
		again := i >= 0
		if again {
			if arrivals[i].restored == 0 { // a later scan subscribes for it
				continue
			}
			since, stays = arrivals[i].left.Add(-inTransit), arrivals[i].stays
		}
		for _, node := range p.nodes {
			ino := s.cfg.Inode(node)
			if ino == 0 || ino >= ids.Synthetic {
				continue
			}
			if found[ino.Volume()] == nil {
				found[ino.Volume()] = map[ids.Inode]*watch{}
			}
			if all := found[ino.Volume()]; all[ino] != nil {
				w := all[ino]
				w.node, w.since, w.again = max(w.node, node), min(w.since, since), w.again || again
				if !slices.Equal(w.stays, stays) { // one of the two needs the events that the other has read
					w.stays = nil
				}
			} else if len(all) < change.MaxWatches {
				all[ino] = &watch{node: node, since: since, again: again, stays: stays}
			}
		}
	}
	return found
}

// distribute hands the result of a scan to the followers. A volume with a model starts with a gap.
func (s *Service) distribute(ctx context.Context, found map[ids.Volume]map[ids.Inode]*watch, began clock.Instant, models map[ids.Volume]*model) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for v, f := range s.followers {
		f.update(found[v], began)
	}
	for v, watches := range found {
		if s.followers[v] != nil {
			continue
		}
		f := &follower{s: s, volume: v, changed: notify.NewSignal(), watches: map[ids.Inode]*watch{}, model: cmp.Or(models[v], newModel()), gap: models[v] != nil}
		f.update(watches, began)
		s.followers[v] = f
		s.running.Go(func() { f.run(ctx) })
	}
}

// retire removes a follower without watches, once the leader knows that or cannot be told, and reports whether it did.
func (s *Service) retire(f *follower, failing bool) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	f.mu.Lock()
	defer f.mu.Unlock()
	if len(f.watches) > 0 || len(f.removed) > 0 && !failing {
		return false
	}
	delete(s.followers, f.volume)
	s.unsaved.Notify()
	return true
}

func (s *Service) load() map[ids.Volume]*model {
	var record saved
	if !s.cfg.Inherited || s.cfg.Store.LoadRecord(s.cfg.Record, &record) != nil || len(record.Inos) != len(record.States) { // without it, only removals are missed
		return nil
	}
	models := map[ids.Volume]*model{}
	for i, ino := range record.Inos {
		if models[ino.Volume()] == nil {
			models[ino.Volume()] = newModel()
		}
		models[ino.Volume()].add(ino, record.States[i])
	}
	for _, ino := range record.Unclosed {
		if m := models[ino.Volume()]; m != nil {
			m.unclosed[ino] = true
		}
	}
	return models
}

// keepSaved saves the models when they have changed.
func (s *Service) keepSaved(ctx context.Context) {
	for {
		select {
		case <-s.unsaved:
		case <-ctx.Done():
			return
		}
		began, record := clock.Now(), saved{}
		s.mu.Lock()
		for _, f := range s.followers {
			f.mu.Lock()
			for ino, state := range f.model.export() {
				record.Inos, record.States = append(record.Inos, ino), append(record.States, state)
			}
			record.Unclosed = slices.AppendSeq(record.Unclosed, maps.Keys(f.model.unclosed))
			f.mu.Unlock()
		}
		s.mu.Unlock()
		if err := s.cfg.Store.SaveRecord(s.cfg.Record, record); err != nil {
			s.cfg.Log.Warn("watchers may miss removals during a restart of the daemon", "err", err)
			clock.Sleep(ctx, maxScanRest)
		}
		clock.Sleep(ctx, min(max(saveRest*clock.Now().Sub(began), minSaveRest), maxScanRest))
	}
}
