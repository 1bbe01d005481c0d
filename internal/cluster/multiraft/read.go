package multiraft

import (
	"bytes"
	"slices"

	"go.etcd.io/raft/v3"
)

// askAgain repeats the read barriers that have had no answer for too long.
func (w *worker) askAgain(g *Group) {
	for _, id := range g.askedIDs() {
		if b := g.asking[id]; w.ticks-b.tick >= readRetryTicks {
			delete(g.asking, id)
			w.ask(g, b.readers, append(b.earlier, id)...)
		}
	}
}

// askedIDs lists the barriers under way in the order in which they were asked.
func (g *Group) askedIDs() []proposalID {
	list := make([]proposalID, 0, len(g.asking))
	for id := range g.asking {
		list = append(list, id)
	}
	slices.SortFunc(list, func(a, b proposalID) int { return bytes.Compare(a[:], b[:]) })
	return list
}

// ask starts a read barrier with a new context for those still waiting.
func (w *worker) ask(g *Group, readers []*reader, earlier ...proposalID) {
	var left []*reader
	for _, r := range readers {
		if r.ctx.Err() == nil {
			left = append(left, r)
		}
	}
	if len(left) == 0 {
		return
	}
	switch k := w.h.cfg.Hooks; {
	case k.plants(ReuseReadContext):
		for _, id := range g.askedIDs() {
			batch := g.asking[id]
			batch.readers = append(batch.readers, left...)
			g.asking[id] = batch
			return
		}
	case k.plants(LocalRead) && g.leading:
		g.mu.Lock()
		g.confirmed = append(g.confirmed, readBatch{index: g.rn.BasicStatus().GetCommit(), readers: left})
		g.mu.Unlock()
		g.releaseReads()
		return
	}
	id := w.h.newID()
	if g.asleep && g.leading {
		w.poll(g, id, readBatch{readers: left})
		return
	}
	w.startTicking(g)
	g.asking[id] = readBatch{readers: left, tick: w.ticks, earlier: earlier[max(0, len(earlier)-lateReadAnswers):]}
	if g.leading && !g.ready || g.out() {
		return // raft checks this itself, but not for a single voter
	}
	g.rn.ReadIndex(id[:])
}

// takeAsked removes the barrier that an answer confirms. On a slow link every answer arrives after the next retry.
func (g *Group) takeAsked(answered proposalID) (readBatch, bool) {
	if batch, ok := g.asking[answered]; ok {
		delete(g.asking, answered)
		return batch, true
	}
	for id, batch := range g.asking {
		if slices.Contains(batch.earlier, answered) {
			delete(g.asking, id)
			return batch, true
		}
	}
	return readBatch{}, false
}

// confirm lets readers wait for no more than that their barrier is applied.
func (w *worker) confirm(g *Group, states []raft.ReadState) {
	for _, rs := range states {
		id := proposalID{}
		copy(id[:], rs.RequestCtx)
		if batch, ok := g.takeAsked(id); ok {
			batch.index = rs.Index
			batch.readers = slices.DeleteFunc(batch.readers, func(r *reader) bool {
				if r.only {
					r.done <- outcome{index: rs.Index}
				}
				return r.only
			})
			g.mu.Lock()
			g.confirmed = append(g.confirmed, batch)
			g.mu.Unlock()
			w.h.apply.start() // the entries may have been postponed
			g.releaseReads()
		}
	}
}
