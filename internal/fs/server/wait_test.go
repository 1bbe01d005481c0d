package server

import (
	"context"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/lease"
)

// A reader is told that there is no lease now, because of a claim. When it looks for whom to wait the claim
// is over, and another session has got the lease for writing, which nobody asks back.
func TestNobodyIsWaitedFor(t *testing.T) {
	l := newLeadership(&Server{}, 1)
	const reader, writer, ino = ids.Session(1), ids.Session(2), ids.Inode(100)
	now := clock.Now()
	l.leases.table.Claim(now, 1, []ids.Inode{ino}, writer, nil)
	if e := l.leases.table.Acquire(now, reader, ino, Read, 2); len(e) != 1 || e[0].Kind != lease.NotNow {
		t.Fatal(e)
	}
	l.leases.table.Unclaim(now, 1)
	l.leases.table.Acquire(now, writer, ino, Write, 3)
	ctx, cancel := context.WithTimeout(t.Context(), time.Second) // maxWait is 12 s
	defer cancel()
	if err := l.leases.awaitRecalledWriter(ctx, reader, ino); err != nil {
		t.Errorf("a lease is waited for that nobody has asked for: %v", err)
	}
}
