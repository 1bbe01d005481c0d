package server

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/backoff"
	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
)

// choreRetry is the first pause after a chore has failed, unless Config.FoldAfter is shorter. It grows to FoldAfter.
const choreRetry = time.Second

// indexRoom is the free space in each replica's data directory below which a build waits, because a full one stops its
// node. It is half of what clients leave free, so that a full cluster can still index some volumes.
const indexRoom = 48 << 20

// MetadataDisks is a Blocks that knows the disks of the volume's replicas.
type MetadataDisks interface {
	// MetadataRoom returns the least free space in their data directories, in bytes.
	MetadataRoom() uint64
}

// upkeep runs a leader's background work. The replicated state says what is due, so a new leader continues without a
// scan. A chore has a goroutine and timers only while it is due.
type upkeep struct {
	*tenure
	propose       proposeFunc
	gate          *writeGate
	inline        *inlineQueue
	compactionDue func(meta.BlockTotals) bool // Server.compactionDue

	choreMu      sync.Mutex // a leaf
	due, running meta.Chores

	outlook   compactionOutlook
	copies    budget        // only compaction uses it
	collected clock.Instant // when the last collection began, or this node began to lead; tenure.mu guards it
}

// clearDue clears a chore's flag, and reports whether it was set. If it was not and end is true, the chore stops running.
func (u *upkeep) clearDue(c meta.Chores, end bool) (due bool) {
	u.choreMu.Lock()
	defer u.choreMu.Unlock()
	due, u.due = u.due&c != 0, u.due&^c
	if end && !due {
		u.running &^= c
	}
	return due
}

// idle reports whether no chore is running.
func (u *upkeep) idle() bool {
	u.choreMu.Lock()
	defer u.choreMu.Unlock()
	return u.running == 0
}

// freesSpace reports whether a write that lacks space should wait for compaction.
func (u *upkeep) freesSpace() bool {
	if blocks, ok := u.cfg.Blocks.(Compactable); !ok || !tight(blocks) {
		return false
	}
	u.choreMu.Lock()
	running := u.running&meta.ChoreCompact != 0
	u.choreMu.Unlock()
	totals, err := read(u.cfg.State, meta.View.BlockTotals)
	return u.outlook.promising(running && err == nil && totals.CompactionDue(), u.cfg.FoldAfter)
}

// upkeepDue reports whether a new leader would have a chore.
func (s *Server) upkeepDue() (bool, error) {
	return read(s.cfg.State, func(v meta.View) (bool, error) {
		if behind, err := v.IndexBehind(); behind || err != nil {
			return behind, err
		}
		dropping, err1 := v.Dropping()
		inline, err2 := v.InlineBytes()
		totals, err3 := v.BlockTotals()
		return len(dropping) > 0 || inline >= uint64(s.cfg.FoldBlock) || s.compactionDue(totals), errors.Join(err1, err2, err3)
	})
}

// observe starts the chores that a command has made due.
func (u *upkeep) observe(r *meta.Results) {
	due := r.Due
	if u.cfg.Blocks != nil && u.inline.add(r.Inline) {
		due |= choreRecent
	}
	u.wake(due)
}

// wake starts chores, or makes them run once more. The caller does not hold tenure.mu.
func (u *upkeep) wake(due meta.Chores) {
	if due == 0 {
		return
	}
	u.choreMu.Lock()
	start := due &^ u.running
	u.due, u.running = u.due|due, u.running|due
	u.choreMu.Unlock()
	if start == 0 {
		return
	}
	u.mu.Lock()
	defer u.mu.Unlock()
	for _, c := range []struct {
		meta.Chores
		name string
		do   func() (again bool, err error)
	}{
		{meta.ChoreIndex, "update the index", u.updateIndex},
		{meta.ChoreSnapshots, "delete snapshots", u.dropSnapshots},
		{meta.ChorePack, "move inline data to blocks", u.fold},
		{choreRecent, "move recent inline data to blocks", u.foldRecent},
		{meta.ChoreCompact, "compact blocks", u.compact},
	} {
		if start&c.Chores != 0 {
			u.spawn(func() { u.runChore(c.Chores, c.name, c.do) })
		}
	}
}

// wakeAfterBarrier stands in for the results of a command whose proposer has stopped waiting. It calls decided
// once that command has been applied or never will be.
func (u *upkeep) wakeAfterBarrier(decided func()) {
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.ctx.Err() != nil {
		return
	}
	u.spawn(func() {
		if _, err := u.propose(u.ctx, &meta.Command{Barrier: true}); err == nil {
			decided()
			u.wake(meta.AllChores)
		}
	})
}

// runChore calls do until it has succeeded, has no more to do, and was not woken meanwhile.
func (u *upkeep) runChore(c meta.Chores, name string, do func() (again bool, err error)) {
	select {
	case <-u.ready:
	case <-u.ctx.Done():
	}
	most := u.cfg.FoldAfter
	retries := backoff.New(min(choreRetry, most), most)
	for u.ctx.Err() == nil {
		u.clearDue(c, false)
		again, err := do()
		if err != nil {
			u.cfg.Log.Debug("background work is incomplete and will be retried", "group", uint64(u.cfg.Group), "work", name, "err", err)
			clock.Sleep(u.ctx, retries.Next())
			continue
		}
		if retries.Reset(); !again && !u.clearDue(c, true) {
			return
		}
	}
}

// updateIndex does one step of a build or of deferred removals. It does not rest, because collection and repair wait
// for a build; the log interleaves the clients' commands.
func (u *upkeep) updateIndex() (again bool, err error) {
	if again, err = read(u.cfg.State, meta.View.IndexBehind); !again {
		return false, err
	}
	if disks, ok := u.cfg.Blocks.(MetadataDisks); ok && disks.MetadataRoom() < indexRoom {
		if percent, err := read(u.cfg.State, meta.View.IndexProgress); percent < 100 {
			return false, cmp.Or(err, error(errs.E(errs.NoSpace, "", "", "a replica's data directory is nearly full")))
		}
	}
	_, err = u.propose(u.ctx, &meta.Command{Index: &meta.IndexCommand{}})
	return true, err
}

// MethodReindex takes a Caller and returns Empty once the volume has discarded its index and begun a new one.
const MethodReindex = "vice.reindex"

func (s *Server) reindex(ctx context.Context, _ ids.Node, _ *Caller) (Empty, error) {
	l, err := s.serving(ctx)
	if err == nil {
		_, err = l.proposer.propose(ctx, &meta.Command{Index: &meta.IndexCommand{Rebuild: true}})
	}
	return Empty{}, err
}
