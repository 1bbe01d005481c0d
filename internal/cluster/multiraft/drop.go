package multiraft

import (
	"fmt"
	"slices"

	"github.com/cockroachdb/pebble/v2"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
)

// dropped marks a replica that is being taken off the disk: what a crash leaves of it
// goes at the next start.
var droppedRecord = []byte{replicaVersion, 'x'}

// Drop ends this node's replica of a group and frees what it keeps,
// before Open or after, before or during Run. Who waits for the group gets an error
// of class NotFound. Nothing happens if there is no replica. If the group lives on, see Evict.
func (h *Host) Drop(g ids.Group) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	if err := h.unusable(); err != nil || !h.disk[g] {
		return err
	}
	if err := h.guard(func() error {
		return dbErr(h.logDB.Set(logKey(g, logReplica), droppedRecord, pebble.Sync), "drop", fmt.Sprintf("group %d", g))
	}); err != nil {
		return err
	}
	delete(h.disk, g)
	gr := h.Group(g)
	if gr == nil {
		return h.guard(func() error { return h.erase(g) })
	}
	h.setOpen(g, nil)
	h.in.push(event{kind: evDrop, g: gr})
	return nil
}

// erase deletes a dropped replica's keys, the state before the log: what is left of
// the log says that the rest is to go too.
func (h *Host) erase(g ids.Group) error {
	lo, hi := groupBounds(g)
	for _, db := range []*pebble.DB{h.stateDB, h.logDB} {
		if err := db.DeleteRange(lo, hi, pebble.Sync); err != nil {
			return dbErr(err, "drop", fmt.Sprintf("group %d", g))
		}
	}
	h.contradictions.set(g, contradiction{})
	return nil
}

// isGone is what the sender of a snapshot hears.
const isGone = "the group was deleted"

// drop has the worker forget a group; the applier erases it when it has done with
// what it was given before.
func (w *worker) drop(g *Group) error {
	w.wake(g) // the other replicas must not count on this one
	g.dropped = true
	g.releaseAll()
	delete(w.groups, g.id)
	w.dirty = slices.DeleteFunc(w.dirty, func(x *Group) bool { return x == g })
	g.log.dropTail(0, len(g.log.tail))
	g.dropFill(isGone) // if one is parked, refuse says so when the applier has done with its files
	g.failAll(g.gone(), g.gone())
	w.mustSync(g) // what the log was given of it before must not come after its end
	return w.after(g.synced, func() error {
		w.h.apply.push(applyItem{g: g, drop: true})
		return nil
	})
}

// refuse ends what comes for a group that was dropped.
func (g *Group) refuse(e *event) {
	switch e.kind {
	case evPropose:
		g.resolve(e.p.id, outcome{err: g.gone()})
	case evSnapshot:
		e.fill.over <- isGone
	case evInstalled:
		g.parked.fill.over <- isGone
	case evCall:
		e.fn()
	}
}

func errGone(g ids.Group) error {
	return errs.E(errs.NotFound, "use group", fmt.Sprint(g), "the group was deleted")
}
