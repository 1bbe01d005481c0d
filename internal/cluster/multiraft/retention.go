package multiraft

import (
	"context"
	"fmt"

	"github.com/cockroachdb/pebble/v2"
	"go.etcd.io/raft/v3"

	"github.com/unum-os/unum/internal/base/ids"
)

// A leader keeps log for a replica that lags as long as the log is cheaper to send than the state. For one that gets a
// snapshot it keeps whatever the disk allows, because the snapshot is useless without the entries that follow it.

const (
	// maxLogEntries is the number of entries that count like Config.LogBytes, however small they are.
	maxLogEntries = 100_000
	// laggardTimes is how many times Config.LogBytes a leader keeps for a lagging replica, whatever state and disk are.
	laggardTimes = 4
	// spareBytes is the free disk space that no log takes for a lagging replica.
	spareBytes = 256 << 20
	// holdTicks is how long the log is held for a replica that has its snapshot and then acknowledges nothing.
	holdTicks = 300
	// idleLogBytes is how much log a group keeps after a long sleep, or an eighth of its state if that is more.
	idleLogBytes = 64 << 10
)

// hold keeps the log for a replica from the start of its snapshot until it has caught up.
type hold struct {
	index  uint64             // the replica needs what follows
	moved  uint64             // tick at which index last advanced, or the snapshot arrived
	cancel context.CancelFunc // ends the transfer; nil once the snapshot has arrived
}

// Sizes is what decides how much log a leader keeps for lagging replicas.
type Sizes struct {
	State int64 // bytes of the group's state on disk
	Free  int64 // bytes available on the disk
}

// retention is the part of a Group that decides on truncation. Only the worker touches it.
type retention struct {
	holds     map[uint64]*hold // by replica
	trims     bool             // the trimmer has a request
	sizes     Sizes
	sizesAt   int64 // groupLog.bytesWritten when sizes were asked for
	idle      bool  // it has slept for long
	idleTimer bool  // trimWhenIdle is waiting
}

// trim asks the trimmer to make the state durable up to an index, or, with index 0, for the group's Sizes.
type trim struct {
	g  *Group
	to uint64
}

// weight is the log's size in bytes, or what its number of entries stands for if that is more.
func (w *worker) weight(l *groupLog) int64 {
	return max(l.bytes, int64(l.last-l.trunc)*w.h.cfg.LogBytes/maxLogEntries)
}

// trim starts a truncation if the log is long: of three quarters of what is applied, or less if a replica needs more.
func (w *worker) trim(g *Group) {
	l, applied := g.log, g.applied.Load()
	aim, to := w.h.cfg.LogBytes, l.trunc+(applied-l.trunc+1)*3/4
	if g.idle && max(idleLogBytes, g.sizes.State/8) < aim {
		aim, to = max(idleLogBytes, g.sizes.State/8), applied
	}
	if g.trims || w.weight(l) < aim || applied <= l.trunc {
		return
	}
	if w.h.cfg.Witness {
		to = w.spare(g, applied, to)
	} else if g.leading {
		if w.weight(l) >= 2*w.h.cfg.LogBytes && l.bytesWritten-g.sizesAt >= w.h.cfg.LogBytes/4 {
			if w.request(trim{g: g}) {
				g.sizesAt = l.bytesWritten
			}
			return
		}
		to = min(to, w.needed(g))
	}
	if to > l.trunc+(l.last-l.trunc)/16 { // less is not worth a sync
		w.request(trim{g, to})
	}
}

// trimWhenIdle cuts the log of a group that has fallen asleep, if it stays so. Otherwise the logs of many small volumes
// would fill the disk, and a restart would read them all.
func (w *worker) trimWhenIdle(g *Group) {
	if g.idleTimer || g.id <= ids.RootGroup || w.weight(g.log) < idleLogBytes {
		return
	}
	woke := g.woke
	g.idleTimer = true
	w.at(w.ticks+w.limits.idle+uint64(g.id)%w.limits.idle, g, func() {
		if g.idleTimer = false; !g.asleep {
			return
		}
		if g.idle = g.woke == woke && !g.trims && w.request(trim{g: g}); !g.idle {
			w.trimWhenIdle(g)
		}
	})
}

// request passes t to the trimmer, unless its queue is full.
func (w *worker) request(t trim) bool {
	select {
	case w.h.trims <- t:
		t.g.trims = true
	default:
	}
	return t.g.trims
}

// needed returns the index after which a leader keeps the log for other replicas.
func (w *worker) needed(g *Group) uint64 {
	l := g.log
	short := w.weight(l) < laggardTimes*w.h.cfg.LogBytes
	fits := l.bytes < g.sizes.Free-spareBytes // so the log leaves as much as it takes
	to := l.last
	g.rn.WithProgress(func(id uint64, _ raft.ProgressType, p raftProgress) {
		has, worth := p.Match, w.weight(l) < g.sizes.State
		if has == 0 { // it has not answered in this term
			has = g.truncAtElection
		}
		if h := g.holds[id]; h != nil && !w.stalled(h) {
			has, worth = max(has, h.index), true
		} else if w.h.witness(ids.Node(id)) { // a snapshot brings a witness up for nothing
			return
		}
		if has >= l.trunc && (short || fits && worth) {
			to = min(to, has)
		}
	})
	return to
}

// reviewHolds ends the holds of replicas that have caught up, have stalled or were removed.
func (w *worker) reviewHolds(g *Group) {
	if len(g.holds) == 0 {
		return
	}
	member := map[uint64]bool{}
	g.rn.WithProgress(func(id uint64, _ raft.ProgressType, p raftProgress) {
		member[id] = true
		h := g.holds[id]
		if h == nil || h.cancel != nil {
			return
		}
		if p.Match > h.index {
			h.index, h.moved = p.Match, w.ticks
		}
		if p.Match >= g.mark || w.stalled(h) {
			g.release(id)
		}
	})
	for id := range g.holds {
		if !member[id] {
			g.release(id)
		}
	}
}

func (w *worker) stalled(h *hold) bool { return h.cancel == nil && w.ticks-h.moved > holdTicks }

// release ends the hold for a replica, and the transfer of its snapshot.
func (g *Group) release(id uint64) {
	if h := g.holds[id]; h != nil && h.cancel != nil {
		h.cancel()
	}
	delete(g.holds, id)
}

func (g *Group) sendsSnapshot() bool {
	for _, h := range g.holds {
		if h.cancel != nil {
			return true
		}
	}
	return false
}

func (g *Group) releaseAll() {
	for id := range g.holds {
		g.release(id)
	}
}

// runTrimmer makes the state durable before logs are truncated.
func (h *Host) runTrimmer(ctx context.Context) error {
	for {
		select {
		case <-ctx.Done():
			return nil
		case t := <-h.trims:
			if err := h.trim(t); err != nil {
				return err
			}
		}
	}
}

// trim serves t and all other requests that wait, with one sync.
func (h *Host) trim(t trim) error {
	list := []trim{t}
	for n := len(h.trims); n > 0; n-- {
		list = append(list, <-h.trims)
	}
	synced := h.cfg.Hooks.plants(TrimUnsynced)
	for _, t := range list {
		if t.to == 0 {
			sizes, err := h.sizes(t.g.id)
			if err != nil {
				return err
			}
			h.in.push(event{kind: evSizes, g: t.g, sizes: sizes})
			continue
		}
		if !synced {
			if err := h.stateDB.LogData(nil, pebble.Sync); err != nil {
				return dbErr(err, "sync", "state")
			}
			synced = true
		}
		h.in.push(event{kind: evTrim, g: t.g, index: t.to})
	}
	return nil
}

// sizes measures a group's state and the disk. A disk that does not tell its free space counts as full.
func (h *Host) sizes(g ids.Group) (Sizes, error) {
	if k := h.cfg.Hooks; k != nil && k.Sizes != nil {
		return k.Sizes(), nil
	}
	state, err := h.stateDB.EstimateDiskUsage(groupBounds(g))
	if err != nil {
		return Sizes{}, dbErr(err, "measure state of group", fmt.Sprint(g))
	}
	s := Sizes{State: int64(state)}
	if u, err := h.fs.GetDiskUsage(h.cfg.Dir); err == nil {
		s.Free = int64(u.AvailBytes)
	}
	return s, nil
}

// truncate cuts the log up to index, on the worker. Nobody waits for it.
func (w *worker) truncate(g *Group, index uint64) error {
	g.trims = false
	if g.parked != nil || index <= g.log.trunc || index > g.log.last {
		return nil // a snapshot has replaced the log, or will
	}
	err := g.log.truncate(w.next.b, index)
	g.measure()
	return dbErr(err, "truncate log of group", fmt.Sprint(g.id))
}
