package server

import (
	"cmp"
	"context"
	"math"
	"slices"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
)

// A request can cost far more than its length suggests. This file bounds that for client nodes.

const (
	// smallRequest is the size in bytes up to which a node's requests are decoded concurrently. One byte can
	// decode to an operation of some hundred.
	smallRequest = 1 << 10
	// maxClientProposals bounds a node's log entries in progress, whose cost is known only afterwards.
	maxClientProposals = 8
	// pausePerWork is the pause for each unit of meta.Results.Work. It is several times what the work takes,
	// because every other change waits meanwhile.
	pausePerWork = 150 * time.Nanosecond
	// pauseCredit is how much of that pause a node may owe before its changes are refused.
	pauseCredit = time.Second
	// maxRewrites bounds how often one request changes the same byte. Each change scans the earlier ones.
	maxRewrites = 16
	// sharePoll is how often an admitted request checks whether its node has a share again.
	sharePoll = 50 * time.Millisecond
)

// admit decodes a node's large requests one at a time, and charges each for its elements before the next.
func (s *Servers) admit(ctx context.Context, from ids.Node, method string, req, data []byte, q any) (*request, error) {
	if len(req) > smallRequest || len(data) > 4*smallRequest { // data has the credential too
		turn, _ := s.decoding.LoadOrStore(from, new(sync.Mutex))
		turn.(*sync.Mutex).Lock()
		defer turn.(*sync.Mutex).Unlock()
		if err := s.clients.Gate.AdmitWork(from, 0, isRenewal(method)); err != nil {
			return nil, err
		}
	}
	r, err := s.identify(ctx, from, method, req, data, q)
	s.clients.Gate.ChargeWork(from, time.Duration(elements(q))*costItem)
	return r, err
}

// elements counts the elements of a request's lists.
func elements(q any) (n int) {
	switch q := q.(type) {
	case *ApplyRequest:
		n = len(q.Ops) + len(q.Want) + len(q.Keep) + len(q.Relinquish)
		for i := range q.Ops {
			n += len(q.Ops[i].Extents) + len(q.Ops[i].Keep) + len(q.Ops[i].Passes)
		}
		if q.Commit != nil {
			n += len(q.Commit.Guards)
		}
	case *AttrsRequest:
		n = len(q.Inos)
	case *ClosedRequest:
		n = len(q.Inos)
	case *ReleaseRequest:
		n = len(q.Leases)
	case *RenewSetRequest:
		n = len(q.Update) + len(q.Remove)
	case *LockRequest:
		n = len(q.Passes)
	}
	return n
}

// awaitShare pauses a long check while the node has used up its share. A refusal instead could repeat forever,
// because each retry is charged before it gets here.
func (r *request) awaitShare(ctx context.Context) error {
	for !r.unasked && r.Gate.AdmitWork(r.who.Node, 0, false) != nil && clock.Sleep(ctx, sharePoll) {
	}
	if ctx.Err() != nil {
		return errs.E(errs.Busy, "check a path", "", "the check did not finish in time")
	}
	return nil
}

// paced runs a proposal, unless the node's earlier ones have kept the replicas busy.
func (n *clientNode) paced(propose func() (*meta.Results, error)) (*meta.Results, error) {
	n.proposing <- struct{}{} // those in progress wait only for the log
	defer func() { <-n.proposing }()
	n.mu.Lock()
	owed := n.rested.Sub(clock.Now())
	n.mu.Unlock()
	if owed > pauseCredit {
		return nil, errs.E(errs.Busy, "apply", "", "the node has sent expensive changes recently")
	}
	res, err := propose()
	if err == nil {
		n.mu.Lock()
		defer n.mu.Unlock()
		n.rested = max(n.rested, clock.Now()).Add(time.Duration(res.Work) * pausePerWork)
	}
	return res, err
}

// checkRewrites enforces maxRewrites.
func checkRewrites(ops []meta.Op) error {
	type edge struct {
		ino  ids.Inode
		at   uint64
		step int
	}
	var edges []edge
	for i := range ops {
		op := &ops[i]
		add := func(off, end uint64) {
			if off < end { // the log refuses the others
				edges = append(edges, edge{op.Ino, off, 1}, edge{op.Ino, end, -1})
			}
		}
		switch {
		case op.Kind == meta.OpWrite:
			for j := range op.Extents {
				add(op.Extents[j].Off, op.Extents[j].End())
			}
		case op.Kind == meta.OpPunch:
			add(op.Off, op.Off+op.Len)
		case op.Kind == meta.OpSetAttr && op.Mask&meta.SetSize != 0:
			add(op.Size, math.MaxUint64)
		}
	}
	slices.SortFunc(edges, func(a, b edge) int { return cmp.Or(cmp.Compare(a.ino, b.ino), cmp.Compare(a.at, b.at), a.step-b.step) })
	depth := 0
	for _, e := range edges {
		if depth += e.step; depth > maxRewrites {
			return meta.ErrTooMuchWork
		}
	}
	return nil
}

// distinct removes repeated inodes and keeps the order.
func distinct(inos []ids.Inode) []ids.Inode {
	seen := inodeSet{}
	return slices.DeleteFunc(inos, func(ino ids.Inode) bool {
		repeated := seen.has(ino)
		seen.add(ino)
		return repeated
	})
}
