package client

import (
	"cmp"
	"context"
	"slices"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/server"
)

// onTakeover tells a new leader which leases are held here and what is open.
func (c *Client) onTakeover(ctx context.Context, from ids.Node, req []byte) (any, error) {
	q, err := decode[server.TakeoverRequest](req)
	if err != nil {
		return nil, err
	}
	c.mu.Lock()
	switch {
	case c.losing:
		c.mu.Unlock()
		return nil, errs.E(errs.Unavailable, "takeover", "", "this node is closing a lost session")
	case q.Session != c.sess.id:
		c.mu.Unlock()
		return server.TakeoverReply{Unknown: true}, nil
	case q.Term < c.sess.term:
		c.mu.Unlock()
		return nil, errs.E(errs.Stale, "takeover", "", "this node has already seen term %d", c.sess.term)
	case q.Away && c.alive(): // a late question: it was renewed since
		c.mu.Unlock()
		return nil, errs.E(errs.Unavailable, "takeover", "", "the session has been renewed")
	}
	if q.Away && q.After == 0 {
		epoch := c.sess.epoch
		c.mu.Unlock()
		if !c.hear(&q) {
			c.lose(epoch, "others were given files while it could not be renewed, of which changes were pending here")
			return server.TakeoverReply{Unknown: true}, nil
		}
		c.mu.Lock()
		if c.sess.epoch != epoch {
			c.mu.Unlock()
			return server.TakeoverReply{Unknown: true}, nil
		}
	}
	// From here on no answer of before brings a lease (see install), so that the list is
	// whole.
	s := c.sess
	s.term = q.Term
	if q.After == 0 { // also in the same term: a leader may begin anew in it
		s.back++
	}
	c.setSession(s)
	type numbered struct { // sorted without a look at each inode: there may be a million
		ino ids.Inode
		*inode
	}
	all := make([]numbered, 0, len(c.inodes))
	for ino, in := range c.inodes {
		if ino > q.After {
			all = append(all, numbered{ino, in})
		}
	}
	c.leader.Store(uint64(from))
	c.wakeLocked()
	r := server.TakeoverReply{Sent: c.seq}
	c.mu.Unlock()
	if q.After == 0 {
		for _, in := range all {
			in.mu.Lock()
			if in.hold.Epoch() == s.epoch {
				in.hold.NewLeader()
				in.keep()
			}
			in.mu.Unlock()
		}
	}
	slices.SortFunc(all, func(a, b numbered) int { return cmp.Compare(a.ino, b.ino) })
	// Until the last has been named no lease is given here. One that is given up
	// meanwhile is not named, or it is recalled when somebody wants it.
	named := 0
	for i, in := range all {
		if q.Limit > 0 && named == q.Limit {
			r.More = all[i-1].ino
			break
		}
		in.mu.Lock()
		held := in.hold.Epoch() == s.epoch && in.hold.Mode() != server.None
		if held {
			r.Held = append(r.Held, server.Reclaimed{Ino: in.ino, Mode: in.hold.Mode(), Dir: in.hold.Mode() == server.Write && in.isDir(),
				Locks: in.lockedHere || in.unshipped > 0})
		}
		if in.opens > 0 {
			r.Open = append(r.Open, in.ino)
			in.noted = true
		}
		if held || in.opens > 0 {
			named++
		}
		in.mu.Unlock()
	}
	return r, nil
}
