package multiraft

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"

	"github.com/cockroachdb/pebble/v2"
	pb "go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
)

// logRejoin is the kind of the log key that holds the index and term of JoinAfter.
const logRejoin byte = 'J'

// Proof is a committed configuration that a majority of its voters know. Every leader of that or a later term uses it
// or a later one, so other nodes may erase their replicas.
type Proof struct {
	Term, Index      uint64
	Voters, Learners []ids.Node
}

// Prove returns the configuration that was in force at some moment during the call, once every change that this
// leader has proposed is applied. Errors: NotLeader; Busy during a change; and those of ReadIndex.
func (g *Group) Prove(ctx context.Context) (Proof, error) {
	r, err := g.Replica(ctx)
	if err == nil {
		_, err = g.ReadIndex(ctx)
	}
	if err != nil {
		return Proof{}, err
	}
	select {
	case o := <-g.awaitApplied(ctx, r.Last).done:
		if o.err != nil {
			return Proof{}, o.err
		}
	case <-ctx.Done():
		return Proof{}, waitErr(ctx, "prove the replicas of group", g.id, "")
	}
	switch st := g.Status(); {
	case !r.Leads || st.Role != Leader || st.Term != r.Term:
		return Proof{}, &NotLeaderError{g.id, st.Leader}
	case st.Joint:
		return Proof{}, errPending(g.id)
	default:
		return Proof{Term: st.Term, Index: st.Commit, Voters: st.Voters, Learners: st.Learners}, nil
	}
}

// Evict is Drop for a group that lives on, after a Proof without this node. Who waits for the replica gets class Unavailable.
func (h *Host) Evict(g ids.Group) error {
	if gr := h.Group(g); gr != nil {
		gr.evicted.Store(true)
	}
	return h.Drop(g)
}

// gone is the error of a replica that was dropped.
func (g *Group) gone() error {
	if g.evicted.Load() {
		return errs.E(errs.Unavailable, "use group", fmt.Sprint(g.id), "the replica has moved to another node")
	}
	return errGone(g.id)
}

// JoinAfter is Join for a node that may have had a replica of g before, and has dropped it after a Proof. Replicas that
// missed the removal still count on that replica's votes and entries. So the new one ignores leaders before the term
// of the latest Proof, and votes only once its log reaches the index.
func (h *Host) JoinAfter(ctx context.Context, g ids.Group, term, index uint64) error {
	for {
		if erasing, err := h.joinAfter(g, term, index); !erasing || err != nil {
			return err
		}
		if !clock.Sleep(ctx, h.cfg.Tick/10) {
			return waitErr(ctx, "join group", g, "; its earlier replica is still being erased")
		}
	}
}

func (h *Host) joinAfter(g ids.Group, term, index uint64) (erasing bool, err error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if err := h.unusable(); err != nil || h.disk[g] {
		return false, err
	}
	place := fmt.Sprintf("group %d", g)
	err = h.guard(func() error {
		record, err := get(h.logDB, logKey(g, logReplica), place)
		if err != nil {
			return err
		}
		if slices.Equal(record, droppedRecord) {
			return errErasing
		}
		hard, err := proto.Marshal(&pb.HardState{Term: &term})
		if err != nil {
			return err
		}
		b := h.logDB.NewBatch()
		defer b.Close()
		if err := errors.Join(b.Set(logKey(g, logReplica), h.replicaRecord(), nil), b.Set(logKey(g, logHard), hard, nil),
			b.Set(logKey(g, logRejoin), encodeTrunc(index, term), nil)); err != nil {
			return err
		}
		return dbErr(b.Commit(pebble.Sync), "create replica", place)
	})
	if err == nil {
		h.disk[g] = true
	} else if errors.Is(err, errErasing) {
		return true, nil
	}
	return false, err
}

var errErasing = errors.New("the replica is being erased")

// readRejoin returns the entry that JoinAfter was given, or zeros.
func (h *Host) readRejoin(g ids.Group) (point, error) {
	place := fmt.Sprintf("log of group %d", g)
	switch v, err := get(h.logDB, logKey(g, logRejoin), place); {
	case err != nil || v == nil:
		return point{}, err
	case len(v) != 16:
		return point{}, errs.E(errs.Corrupt, "read", place, "rejoin point %x", v)
	default:
		return point{index: binary.BigEndian.Uint64(v), term: binary.BigEndian.Uint64(v[8:])}, nil
	}
}

// mayVote reports whether the log is as recent as any that an earlier replica on this node may have had. After a forced
// recovery it may be shorter, but has a later term.
func (l *groupLog) mayVote() bool {
	term, _ := l.Term(l.last) // it is there
	return l.last > 0 && (l.last >= l.rejoin.index || term > l.rejoin.term)
}
