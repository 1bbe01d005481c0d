package multiraft

import (
	"context"
	"errors"
	"fmt"
	"sync"

	"github.com/cockroachdb/pebble/v2"
	pb "go.etcd.io/raft/v3/raftpb"

	"github.com/unum-os/unum/internal/base/errs"
)

const (
	applyBatch = 1 << 20 // bytes at which a batch of effects is committed
	appliers   = 4       // groups that are applied at once
)

// applyItem is work for the applier: committed entries, or a snapshot.
type applyItem struct {
	g       *Group
	entries []*pb.Entry
	confs   []*pb.ConfState // one for each change of configuration among entries
	bytes   int64           // of entries, counted in the host's backlog
	install *filling
	drop    bool // the group is to be erased
}

// applyQueue hands items to the appliers. It gives a group to one applier at a time, so its items stay in order. The
// backlog bounds it: see acceptable and maxUnresolved.
type applyQueue struct {
	wake chan struct{}

	mu    sync.Mutex
	ready []*Group // those that have items and no applier
}

// applying is the part of a Group that applyQueue.mu guards.
type applying struct {
	items  []applyItem
	listed bool // it is ready, or an applier has it
}

func newApplyQueue() *applyQueue { return &applyQueue{wake: make(chan struct{}, 1)} }

func (q *applyQueue) push(a applyItem) {
	q.add(a)
	q.start()
}

// add queues a without waking an applier.
func (q *applyQueue) add(a applyItem) {
	q.mu.Lock()
	defer q.mu.Unlock()
	s := &a.g.applying
	if s.items = append(s.items, a); !s.listed {
		s.listed, q.ready = true, append(q.ready, a.g)
	}
}

// start wakes an applier if there is work.
func (q *applyQueue) start() {
	if !q.waiting() {
		return
	}
	select {
	case q.wake <- struct{}{}:
	default:
	}
}

func (q *applyQueue) waiting() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	return len(q.ready) > 0
}

// take returns the group that has waited longest, if any, and its items. The caller calls finish afterwards.
func (q *applyQueue) take() (g *Group, items []applyItem) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if len(q.ready) > 0 {
		g, q.ready[0], q.ready = q.ready[0], nil, q.ready[1:]
		items, g.applying.items = g.applying.items, nil
	}
	return g, items
}

func (q *applyQueue) finish(g *Group) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if g.applying.listed = len(g.applying.items) > 0; g.applying.listed {
		q.ready = append(q.ready, g)
	}
}

// applier writes to the state database, for one group at a time.
type applier struct {
	h       *Host
	g       *Group
	b       *pebble.Batch // nil: there are no effects to commit
	at      point         // where b brings g
	results []result      // of commands in b
	bytes   int64         // of the entries in b
}

type result struct {
	id    proposalID
	index uint64
	value any
}

func (h *Host) runApplier(ctx context.Context) error {
	a := &applier{h: h}
	defer a.drop()
	for {
		select {
		case <-ctx.Done():
			return nil // the log has it all
		case <-h.apply.wake:
		}
		// An interrupted step leaves a batch, which must not meet another group's entries.
		if err := a.step(ctx); err != nil || ctx.Err() != nil {
			return err
		}
	}
}

// step applies until no group is ready.
func (a *applier) step(ctx context.Context) error {
	for {
		var items []applyItem
		if a.g, items = a.h.apply.take(); a.g == nil {
			return nil
		}
		a.h.apply.start() // the other groups do not wait for this one
		for _, it := range items {
			if err := a.take(it); err != nil {
				return err
			}
			if ctx.Err() != nil {
				return nil // what is in the batch is dropped: the log has it
			}
		}
		if err := a.commit(); err != nil {
			return err
		}
		a.h.apply.finish(a.g)
	}
}

// drop gives up what is not committed.
func (a *applier) drop() {
	if a.b != nil {
		a.b.Close()
		a.b = nil
	}
}

func (a *applier) take(it applyItem) error {
	g := it.g
	if it.drop {
		if err := a.commit(); err != nil {
			return err
		}
		return a.h.erase(g.id)
	}
	if it.install != nil {
		if err := a.commit(); err != nil {
			return err
		}
		return a.install(g, it.install)
	}
	for _, e := range it.entries {
		if a.b == nil {
			a.b, a.at = a.h.stateDB.NewIndexedBatch(), g.point()
		}
		p := a.at
		if e.GetIndex() != p.index+1 {
			return errs.E(errs.Corrupt, "apply", fmt.Sprintf("group %d", g.id), "entry %d after %d", e.GetIndex(), p.index)
		}
		p.index, p.term = e.GetIndex(), e.GetTerm()
		switch {
		case e.GetType() == pb.EntryConfChangeV2:
			if !a.h.cfg.Hooks.plants(ForgetConf) {
				p.conf = it.confs[0]
			}
			it.confs = it.confs[1:]
		case len(e.Data) > 0:
			if err := checkData(e); err != nil {
				return errs.E(errs.Corrupt, "apply", fmt.Sprintf("entry %d of group %d", p.index, g.id), "%v", err)
			}
			v := g.m.Apply(a.b, g.space, p.index, e.Data[entryHeader:])
			if a.h.cfg.Hooks.plants(ApplyTwice) && p.index%8 == 0 {
				v = g.m.Apply(a.b, g.space, p.index, e.Data[entryHeader:])
			}
			a.results = append(a.results, result{entryID(e), p.index, v})
		default:
			a.results = append(a.results, result{index: p.index})
		}
		a.at = p
		if a.b.Len() >= applyBatch {
			if err := a.commit(); err != nil {
				return err
			}
		}
	}
	a.bytes += it.bytes
	return nil
}

// commit writes the batch and answers.
func (a *applier) commit() error {
	g := a.g
	if a.b != nil {
		if a.h.cfg.Hooks.plants(ForgetApplied) {
			if err := errors.Join(a.b.Commit(pebble.NoSync), a.b.Close()); err != nil {
				return err
			}
			a.b = a.h.stateDB.NewIndexedBatch()
		}
		v, err := a.at.encode()
		if err != nil {
			return err
		}
		if err := a.b.Set(appliedKey(g.id), v, nil); err != nil {
			return err
		}
		if err := a.b.Commit(pebble.NoSync); err != nil {
			return dbErr(err, "write", "state")
		}
		if err := a.b.Close(); err != nil {
			return dbErr(err, "write", "state")
		}
		a.b = nil
		g.setApplied(a.at)
		g.m.Applied(a.at.index)
		g.answer(a.results)
		g.releaseReads()
		clear(a.results)
		a.results = a.results[:0]
	}
	g.addBacklog(-a.bytes)
	a.bytes = 0
	return nil
}

// addBacklog counts bytes that are committed and not applied.
func (g *Group) addBacklog(bytes int64) {
	g.backlog.Add(bytes)
	g.h.backlog.Add(bytes)
}

// backlogged reports whether a follower is to refuse entries. One group's backlog does not stop those that have none.
func (g *Group) backlogged() bool {
	all := g.h.backlog.Load()
	return all >= 2*maxBacklog || all >= maxBacklog && g.backlog.Load() >= maxAppend
}

// answer gives the results of applied entries to those who proposed them here.
// A proposal whose place in the log another entry took is lost.
func (g *Group) answer(results []result) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if len(g.props) == 0 {
		return
	}
	for _, r := range results {
		if p := g.byIndex[r.index]; p != nil && p.id != r.id {
			g.resolveLocked(p.id, outcome{err: &NotLeaderError{g.id, g.st.Leader}})
		}
		g.resolveLocked(r.id, outcome{result: r.value, index: r.index})
	}
}
