package client

import (
	"context"
	"errors"
	"os"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/fs/client/inodestate"
	"github.com/unum-os/unum/internal/fs/client/opctx"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// writeBackPatience is how many times as long as an invalidation the wait for write-backs may keep the gate closed.
// Few requests at the gate can delay that wait, but a long queue in the kernel can.
const writeBackPatience = 100

// revokePages is the revocation step that invalidates the pages and waits for their write-back. It counts as stuck
// if the invalidation takes longer than patience. The caller holds in.mu.
func (kc *kernelCache) revokePages(ctx context.Context, in *inode, patience time.Duration) error {
	err := kc.awaitBehindGate(ctx, in, patience, func() error { return kc.withdraw(ctx, in, 0) })
	if err == nil && in.hold.Gated() && in.hold.Pages.Mapped() {
		// A truncation at the gate makes the kernel hold pages back. Once the gate is open, new pages may keep coming,
		// so the wait is given up after a while; the step is repeated in any case.
		patience = min(patience*writeBackPatience, server.Term/4)
		limited, cancel := context.WithTimeout(context.WithValue(ctx, vfs.OriginKey{}, nil), 2*patience) // no request's lock counts
		defer cancel()
		err = kc.awaitBehindGate(ctx, in, patience, func() error { return kc.awaitWriteBacks(limited, in) })
		if err != nil && limited.Err() != nil && ctx.Err() == nil {
			in.hold.Stuck()
			err = nil
		}
	}
	if err == nil && in.hold.Gated() {
		err = kc.overstateSize(ctx, in, patience)
	}
	if err == nil {
		in.hold.Emptied()
		kc.wakeFutexes(in)
	}
	return err
}

// wakeFutexes follows the invalidation of a file's pages. Another node may now change a futex in a mapping of the file, and
// its kernel wakes only its own threads. The caller holds in.mu.
func (kc *kernelCache) wakeFutexes(in *inode) {
	if k := kc.mount.Load(); k != nil && in.hold.Pages.Mapped() {
		(*k).WakeFutexes(in.ino)
	}
}

// awaitBehindGate calls wait, and opens the gate if that takes longer than patience, because the kernel may be waiting
// for a request there. The caller holds in.mu, which is released meanwhile.
func (kc *kernelCache) awaitBehindGate(ctx context.Context, in *inode, patience time.Duration, wait func() error) error {
	in.mu.Unlock()
	defer in.mu.Lock()
	done := make(chan error, 1)
	go func() { done <- wait() }()
	t := time.NewTimer(patience)
	defer t.Stop()
	select {
	case err := <-done:
		return err
	case <-t.C:
	}
	in.mu.Lock()
	in.hold.Stuck()
	in.changed()
	in.mu.Unlock()
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
		return opctx.Err(ctx, "the kernel's page cache could not be invalidated")
	}
}

// dropPages invalidates an inode's pages and keeps its lease. The kernel gets no cache timeouts for it
// meanwhile.
func (kc *kernelCache) dropPages(in *inode) {
	k := kc.mount.Load()
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	defer time.AfterFunc(dropAroundEvery, func() { kc.dropAroundReads(ctx, in) }).Stop()
	in.mu.Lock()
	defer in.mu.Unlock()
	for in.hold.Revoking() { // the revocation may be abandoned and leave the pages
		in.wait(context.Background())
	}
	if k == nil || in.kernel.lookups == 0 {
		in.hold.Pages.SetPaged(false)
	}
	if !in.hold.Pages.Paged() {
		return
	}
	in.hold.Flush()
	in.revoked = clock.Now()
	for in.hold.InUse() {
		in.wait(context.Background()) // each ends: those that wait for a leader do so within their time limit
	}
	in.hold.Pages.SetPaged(false) // later reads set it again
	in.mu.Unlock()
	err := kc.invalidate(in, 0, 0)
	cancel() // no page is left to drop around reads
	err = errors.Join(err, kc.awaitWriteBacksBounded(in))
	in.mu.Lock()
	if err != nil {
		kc.cfg.Log.Error("cannot invalidate kernel caches", "inode", uint64(in.ino), "err", err)
		in.hold.Pages.SetPaged(true)
	}
	kc.wakeFutexes(in)
	in.hold.End()
	in.changed()
}

// purge invalidates everything that the kernel caches of an inode whose lease was lost.
func (kc *kernelCache) purge(in *inode) {
	in.mu.Lock()
	defer in.mu.Unlock()
	if !in.hold.Purging() {
		return
	}
	for in.hold.InUse() {
		in.wait(context.Background()) // each ends: those that wait for a leader do so within their time limit
	}
	in.forget()
	if in.isDir() {
		if err := kc.expireNames(context.Background(), in); err != nil {
			kc.cfg.Log.Error("cannot expire the kernel's directory entries", "inode", uint64(in.ino), "err", err)
		}
	}
	in.mu.Unlock()
	err := kc.withdraw(context.Background(), in, 0)
	if err := errors.Join(err, kc.awaitWriteBacksBounded(in)); err != nil { // only during the purge are pages saved
		kc.cfg.Log.Error("cannot invalidate kernel caches", "inode", uint64(in.ino), "err", err)
	}
	in.mu.Lock()
	kc.wakeFutexes(in)
	in.hold.Purged()
	in.changed()
}

// awaitWriteBacksBounded is awaitWriteBacks with a time limit, for use without a valid session. A truncation that
// holds pages back may be waiting for the session.
func (kc *kernelCache) awaitWriteBacksBounded(in *inode) error {
	ctx, cancel := opctx.Bounded(context.Background())
	defer cancel()
	return kc.awaitWriteBacks(ctx, in)
}

// lockedFor is how long grow waits for a page that a waiting read has locked.
const lockedFor = time.Millisecond

// grow prepares for an admitted change beyond the file's end. It waits until reads of the file's last
// page are answered, drops that page from the kernel, and holds back further reads of it until
// over is called (inodestate.Growth says why).
func (kc *kernelCache) grow(ctx context.Context, in *inode, end uint64) (over func(), err error) {
	in.mu.Lock()
	defer in.mu.Unlock()
	if end <= in.attr.Size {
		return func() {}, nil
	}
	over = func() {
		in.mu.Lock()
		in.hold.Growth.Grown()
		in.changed()
		in.mu.Unlock()
	}
	in.hold.Growth.Grow()
	in.changed() // a read that waits at the gate with that page locked is now barred
	for err == nil && in.hold.GrowStep() == inodestate.Wait {
		err = in.wait(ctx)
	}
	if err == nil && in.hold.GrowStep() == inodestate.EmptyPages {
		err = kc.invalidateEnd(ctx, in)
	}
	if err != nil {
		in.hold.Growth.Grown()
		in.changed()
	}
	return over, err
}

// invalidateEnd invalidates the page that holds the file's end. If a blocked read has locked that page, the
// read fills it after the file has grown. The caller holds in.mu.
func (kc *kernelCache) invalidateEnd(ctx context.Context, in *inode) error {
	last := int64(in.attr.Size &^ (uint64(os.Getpagesize()) - 1)) // exactly the page that atEnd bars
	done := make(chan error, 1)
	go func() { done <- kc.invalidate(in, last, 0) }()
	var locked <-chan time.Time
	for {
		if in.hold.Growth.Barred() && locked == nil {
			locked = time.After(lockedFor)
		}
		news := in.news()
		in.mu.Unlock()
		select {
		case err := <-done:
			in.mu.Lock()
			if err == nil {
				in.hold.Pages.EndEmptied(last > 0)
			}
			return err
		case <-locked:
			in.mu.Lock()
			return nil
		case <-news:
			in.mu.Lock()
		case <-ctx.Done():
			in.mu.Lock()
			return opctx.Err(ctx, "the kernel's page cache could not be invalidated")
		}
	}
}
