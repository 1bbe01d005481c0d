package multiraft

import (
	"bytes"
	"context"
	"encoding/binary"
	"fmt"
	"maps"
	"slices"
	"sync"

	"github.com/cockroachdb/pebble/v2"
	pb "go.etcd.io/raft/v3/raftpb"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
)

// Raft guarantees that a leader has every committed entry, unless disks lose confirmed writes, as they do when machines
// are restored from snapshots. A group can then have two histories. A replica that finds a leader of the other history
// is contradicted. It may hold the only copy of acknowledged changes, so it accepts no more entries or snapshots.

// logContradicted is the kind of the log key that holds the ID of the leader that has contradicted the replica. The
// key is stored because the evidence does not last: once that leader has truncated its log, its snapshot may look like
// any that a lagging replica gets.
const logContradicted byte = 'C'

// isContradicted is why a contradicted replica refuses a snapshot.
const isContradicted = "the replica has committed entries that the leader lacks"

// contradiction is a peer whose committed entries differ from those of a local replica.
type contradiction struct {
	peer ids.Node
	// frozen is set if the peer was the leader. Otherwise it was a follower with entries that the local leader lacks,
	// and the local replica continues.
	frozen bool
}

// contradictions holds at most one for each stored replica, whether or not the replica is open.
type contradictions struct {
	mu      sync.Mutex // innermost
	byGroup map[ids.Group]contradiction
}

func (cs *contradictions) get(g ids.Group) contradiction {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	return cs.byGroup[g]
}

// set replaces a group's contradiction. The zero value removes it.
func (cs *contradictions) set(g ids.Group, c contradiction) {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	if c.peer == 0 {
		delete(cs.byGroup, g)
	} else {
		cs.byGroup[g] = c
	}
}

func (cs *contradictions) all() map[ids.Group]contradiction {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	return maps.Clone(cs.byGroup)
}

// Contradiction returns an error of class Stale if a local replica and a peer have committed different entries. The
// node must then destroy no data.
func (h *Host) Contradiction() error {
	all := h.contradictions.all()
	if len(all) == 0 {
		return nil
	}
	g := slices.Min(slices.Collect(maps.Keys(all)))
	return errs.E(errs.Stale, "", "", "%v and %v have committed different entries in group %d, so this node may have the only copy of some changes", all[g].peer, h.cfg.Self, g).
		WithRemedy("see replicas-differ in unum status")
}

// Frozen reports whether a leader has contradicted any local replica. Unlike Contradiction, it ignores what a local leader
// has found out about a follower.
func (h *Host) Frozen() bool {
	h.contradictions.mu.Lock()
	defer h.contradictions.mu.Unlock()
	for _, c := range h.contradictions.byGroup {
		if c.frozen {
			return true
		}
	}
	return false
}

// ClearContradictions lets replicas follow a leader again if the peers that contradicted them are gone for good.
func (h *Host) ClearContradictions(gone func(ids.Node) bool) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	if err := h.unusable(); err != nil {
		return err
	}
	for g, c := range h.contradictions.all() {
		if !gone(c.peer) {
			continue
		}
		if err := h.guard(func() error {
			return dbErr(h.logDB.Delete(logKey(g, logContradicted), pebble.Sync), "clear the contradiction of", fmt.Sprintf("group %d", g))
		}); err != nil {
			return err
		}
		h.contradictions.set(g, contradiction{})
	}
	return nil
}

// loadContradiction reads the contradiction that an earlier start has stored for a replica, if any.
func (h *Host) loadContradiction(g ids.Group) error {
	place := fmt.Sprintf("log of group %d", g)
	v, err := get(h.logDB, logKey(g, logContradicted), place)
	if err != nil || v == nil {
		return err
	}
	if len(v) != 8 {
		return errs.E(errs.Corrupt, "read", place, "contradicting node %x", v)
	}
	h.contradictions.set(g, contradiction{peer: ids.Node(binary.BigEndian.Uint64(v)), frozen: true})
	return nil
}

// MatchLeader waits until this replica is known to share the history of the group's current leader. ReadIndex is not
// enough, because a replica of another history may already have applied as many entries. An empty replica has no
// history, and matches at once. Errors: Stale, and those of ReadIndex.
func (g *Group) MatchLeader(ctx context.Context) error {
	for {
		before := g.Status()
		if before.Applied == 0 {
			return nil
		}
		index, err := g.ReadIndex(ctx)
		if err != nil {
			return err
		}
		// A leader confirms a read only with an index of its own term, and with none below an earlier commit.
		applied, after := g.point(), g.Status()
		if after.Contradicts == 0 && index >= before.Commit && applied.term == after.Term {
			return nil
		}
		if after.Term == before.Term { // otherwise an election may explain the difference
			return errs.E(errs.Stale, "", "", "the replica of group %d on %v does not match its leader's", g.id, g.h.cfg.Self)
		}
	}
}

// refusesHistory reports whether the replica must refuse an append or a snapshot because it is contradicted, by this
// message or an earlier one. Raft would answer an append to committed entries without comparing them, and the leader
// would count entries as stored that the replica does not have. terms are those that came with a snapshot.
func (w *worker) refusesHistory(g *Group, m *pb.Message, terms termHistory) (bool, error) {
	switch {
	case m.GetType() != pb.MsgApp && m.GetType() != pb.MsgSnap:
		return false, nil
	case w.h.contradictions.get(g.id).frozen:
		return true, nil
	case g.parked != nil || m.GetTerm() < g.rn.BasicStatus().GetTerm():
		return false, nil
	case !g.contradictedBy(m) && !g.log.excludesTerms(m.GetSnapshot().GetMetadata().GetIndex(), terms):
		return false, nil
	}
	w.recordContradiction(g, m, true)
	w.mustSync(g)
	err := w.next.b.Set(logKey(g.id, logContradicted), binary.BigEndian.AppendUint64(nil, m.GetFrom()), nil)
	return true, dbErr(err, "write log of group", fmt.Sprint(g.id))
}

// recordContradiction records that the sender of m and this replica have committed different entries.
func (w *worker) recordContradiction(g *Group, m *pb.Message, frozen bool) {
	known := w.h.contradictions.get(g.id)
	if known.frozen || known.peer != 0 && !frozen {
		return
	}
	w.h.contradictions.set(g.id, contradiction{ids.Node(m.GetFrom()), frozen})
	w.h.log.Error("raft message refused: it contradicts locally committed entries; a disk has lost acknowledged writes",
		"group", uint64(g.id), "type", m.GetType(), "from", ids.Node(m.GetFrom()), "index", m.GetIndex(), "last", g.log.last)
}

// contradictedBy reports whether a leader's append or snapshot is incompatible with the committed entries.
func (g *Group) contradictedBy(m *pb.Message) bool {
	if m.GetType() == pb.MsgSnap {
		md := m.GetSnapshot().GetMetadata()
		return g.log.excludes(md.GetIndex(), md.GetTerm())
	}
	if g.log.excludes(m.GetIndex(), m.GetLogTerm()) ||
		slices.ContainsFunc(m.Entries, func(e *pb.Entry) bool { return g.log.excludes(e.GetIndex(), e.GetTerm()) }) {
		return true
	}
	// Both histories may have used the same term. The data then differs, because it has a unique proposal ID. Only
	// applied entries are certain to be readable.
	first, last := max(m.GetIndex(), g.log.trunc)+1, min(m.GetIndex()+uint64(len(m.Entries)), g.applied.Load(), g.log.last)
	if first > last {
		return false
	}
	own, _ := g.log.Entries(first, last+1, maxAppend) // the worker stops at groupLog.readErr
	return slices.ContainsFunc(own, func(e *pb.Entry) bool { return !bytes.Equal(e.Data, m.Entries[e.GetIndex()-m.GetIndex()-1].Data) })
}

// excludes reports whether no log with this one's committed entries can have an entry of that index and term. Terms
// never decrease along a log, which also bounds those of truncated and of later entries.
func (l *groupLog) excludes(index, term uint64) bool {
	if index < l.trunc {
		return term > l.truncTerm
	}
	// Raft's own commit index may cover entries that it has replaced in this step, and that the log lacks yet.
	commit := l.hard.GetCommit()
	own, err := l.Term(min(index, commit))
	return err == nil && (term < own || term > own && index <= commit)
}
