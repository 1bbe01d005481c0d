package client

import (
	"context"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/client/opctx"
	"github.com/unum-os/unum/internal/fs/client/session"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// reserveNumbers is how many inode numbers are reserved at a time. The next range is requested when half of
// them are used.
const reserveNumbers = 1 << 12

// numberRun is a range of numbers for new inodes.
type numberRun struct{ next, end ids.Inode }

// reserve makes sure that there are numbers for new inodes, and reports whether there are.
func (bl *backlog) reserve(ctx context.Context, req vfs.Request) bool {
	left := func() (n ids.Inode) {
		bl.mu.Lock()
		defer bl.mu.Unlock()
		for _, r := range bl.numbers {
			n += r.end - r.next
		}
		return n
	}
	switch n := left(); {
	case n > reserveNumbers/2:
		return true
	case n > 0:
		if bl.reserving.CompareAndSwap(false, true) {
			go func() {
				ctx, cancel := opctx.Bounded(context.Background())
				defer cancel()
				bl.getNumbers(ctx, vfs.Request{})
				bl.reserving.Store(false)
			}()
		}
		return true
	}
	return bl.getNumbers(ctx, req) || left() > 0
}

// getNumbers has the log reserve a range of numbers for the session.
func (bl *backlog) getNumbers(ctx context.Context, req vfs.Request) bool {
	s, err := bl.sess.Await(ctx)
	if err != nil {
		return false
	}
	if bl.sess.Acquire(ctx, bl.numbering, "the leader does not answer") != nil { // ranges are used in the order of their reservation
		return false
	}
	defer func() { <-bl.numbering }()
	r, _, _, err := bl.sess.Apply(ctx, req, s, []meta.Op{{Kind: meta.OpReserve, Len: reserveNumbers}}, session.Options{})
	if err != nil || r.Results[0].Err != 0 {
		bl.cfg.Log.Warn("cannot reserve inode numbers", "err", err)
		return false
	}
	first := r.Results[0].Ino
	return bl.sess.While(s.ID, func() {
		bl.mu.Lock()
		defer bl.mu.Unlock()
		bl.numbers = append(bl.numbers, numberRun{first, first + reserveNumbers})
	})
}

// dropNumbers forgets the inode numbers of a session that has ended.
func (bl *backlog) dropNumbers() {
	bl.mu.Lock()
	defer bl.mu.Unlock()
	bl.numbers = nil
}
