package client

import (
	"cmp"
	"context"
	"slices"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/server"
)

// onTakeover reports this node's leases and open files to a new leader.
func (lh *leaseHolder) onTakeover(ctx context.Context, from ids.Node, req []byte) (any, error) {
	q, err := decode[server.TakeoverRequest](req)
	if err != nil {
		return nil, err
	}
	if q.Away { // a refusal can outlast the leader's call
		if !lh.takingOver.TryLock() {
			return nil, errs.E(errs.Unavailable, "takeover", "", "this node is still answering an earlier request")
		}
		defer lh.takingOver.Unlock()
	}
	s, r, err := lh.sess.Takeover(&q, from)
	if err != nil {
		return nil, err
	}
	if r.Unknown {
		return r, nil
	}
	all := lh.inodes.after(q.After)
	if q.After == 0 {
		for _, in := range all {
			in.mu.Lock()
			if in.hold.Epoch() == s.Epoch {
				in.hold.NewLeader()
				in.save()
			}
			in.floor.seq = 0
			in.mu.Unlock()
		}
		lh.inodes.newLeader() // last, because an eviction before the reset above raises the floor
	}
	slices.SortFunc(all, func(a, b numberedInode) int { return cmp.Compare(a.ino, b.ino) })
	// No lease is granted here until the last one has been reported. A lease that is released meanwhile is either
	// not reported, or recalled when another node wants it.
	named := 0
	for i, in := range all {
		if q.Limit > 0 && named == q.Limit {
			r.More = all[i-1].ino
			break
		}
		in.mu.Lock()
		held := in.hold.Epoch() == s.Epoch && in.hold.Mode() != server.None
		if held {
			r.Held = append(r.Held, server.Reclaimed{Ino: in.ino, Mode: in.hold.Mode(), Dir: in.hold.Mode() == server.Write && in.isDir(),
				Locks: in.locks.Local() || in.changes.Names() > 0})
		}
		if in.open.count > 0 {
			r.Open = append(r.Open, in.ino)
			in.open.reported = true
		}
		if held || in.open.count > 0 {
			named++
		}
		in.mu.Unlock()
	}
	return r, nil
}
