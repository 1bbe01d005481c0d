package fusefs

import (
	"context"
	"maps"
	"os"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/backoff"
	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
)

const (
	// correctLimit bounds CorrectSize. It is below preemptedFor, because the paddingGuard may be waiting for the caller's pages.
	correctLimit = preemptedFor / 2
	// correctRounds is how many replies the kernel may discard before CorrectSize gives up.
	correctRounds = 4
	// overstateLimit is how long OverstateSize waits for threads to run.
	overstateLimit = 250 * time.Millisecond
	// storeBlocksAfter is how long OverstateSize waits until it takes its page for locked.
	storeBlocksAfter = time.Millisecond
)

// CorrectSize makes the kernel ask for the attributes of a regular file, unless its size is want. It returns the size that the
// kernel then has. A Read may call it: the kernel takes a new size before it waits for the file's locked pages, and only another
// thread waits with it.
func (m *Mount) CorrectSize(ctx context.Context, ino ids.Inode, want uint64) (uint64, error) {
	fd, err := m.openKnown(ino)
	if err != nil {
		return 0, errs.Wrap(err, "correct the size", m.cfg.Dir)
	}
	defer unix.Close(fd)
	first, err := judged(fd, unix.AT_STATX_DONT_SYNC)
	if err != nil || first.Size == want {
		return first.Size, errs.Wrap(err, "correct the size", m.cfg.Dir)
	}
	ctx, cancel := context.WithTimeout(ctx, correctLimit)
	defer cancel()
	for range correctRounds {
		asked := m.askAttributes(fd)
		for pauses, over := backoff.New(refreshAgain, refreshMost), false; !over; {
			select {
			case <-asked:
				over = true
			case <-time.After(pauses.Next()):
			case <-ctx.Done():
				return 0, errs.E(errs.Timeout, "correct the size", m.cfg.Dir, "the kernel has not got the attributes in time")
			}
			if has, err := judged(fd, unix.AT_STATX_DONT_SYNC); err != nil || has.Size != first.Size {
				return has.Size, errs.Wrap(err, "correct the size", m.cfg.Dir)
			}
		}
	}
	return 0, errs.E(errs.Busy, "correct the size", m.cfg.Dir, "the kernel did not accept the new attributes")
}

// askAttributes makes the kernel ask for the attributes of a file in the background, which may outlast fd.
func (m *Mount) askAttributes(fd int) (over <-chan struct{}) {
	done := make(chan struct{})
	own, err := unix.FcntlInt(uintptr(fd), unix.F_DUPFD_CLOEXEC, 0)
	go func() {
		defer close(done)
		if err == nil {
			defer unix.Close(own)
			defer m.asOwn()()
			_, _ = judged(own, unix.AT_STATX_FORCE_SYNC) // the caller sees that the size has not changed
		}
	}()
	return done
}

// openKnown is OpenPath that does not ask the Tree, and fails with ESTALE unless the kernel has the inode.
func (m *Mount) openKnown(ino ids.Inode) (int, error) {
	_, end := m.withoutTree()
	defer end()
	return m.openInode(ino)
}

// OverstateSize makes the kernel's size of a file about a page larger than size, so that it reads at the file's end
// without having asked for attributes. The file must have no cached pages, and the Tree must call CorrectSize before it answers
// the next read. The size stays as it is unless the file's readers and the given threads have run in time.
//
// If a read locks the added page first, OverstateSize returns a channel that is closed after that read's reply.
func (m *Mount) OverstateSize(ino ids.Inode, size uint64, threads []uint32) (stored <-chan struct{}) {
	if !m.awaitThreads(append(m.padding.readersOf(ino), threads...)) {
		return nil
	}
	// Waiting reads have locked no page beyond the end. A store at a page's first byte would count as the page's content.
	page := uint64(os.Getpagesize())
	at := (size+page-1)/page*page + 1
	done := make(chan struct{})
	go func() {
		defer close(done)
		if err := m.StorePages(ino, at, [][]byte{{0}}); err != nil {
			m.log.Debug("cannot overstate a file's size", "inode", uint64(ino), "err", err)
		}
	}()
	for pause := storeBlocksAfter; ; pause *= 2 {
		select {
		case <-done:
			return nil
		case <-time.After(pause):
		}
		if has, err := m.KnownSize(ino); err == nil && has > at {
			return done
		}
	}
}

// KnownSize returns the size that the kernel has of a file. It asks the Tree nothing, and waits for no lock.
func (m *Mount) KnownSize(ino ids.Inode) (uint64, error) {
	fd, err := m.openKnown(ino)
	if err != nil {
		return 0, err
	}
	defer unix.Close(fd)
	has, err := judged(fd, unix.AT_STATX_DONT_SYNC)
	return has.Size, err
}

// awaitThreads reports whether each of the threads has slept, ended or made progress within overstateLimit.
func (m *Mount) awaitThreads(threads []uint32) bool {
	slices.Sort(threads)
	threads = slices.Compact(threads)
	wait := threadWait{ctx: context.Background(), deadline: clock.Now().Add(overstateLimit), blocks: func() { m.relieve(m.post.held.Load()) }}
	wait.until(func() bool {
		threads = slices.DeleteFunc(threads, func(t uint32) bool { return wait.hasRun(t, false) })
		return len(threads) == 0
	})
	return len(threads) == 0
}

// readersOf returns the threads that may have read a file through the page cache.
func (g *paddingGuard) readersOf(ino ids.Inode) []uint32 {
	g.mu.Lock()
	defer g.mu.Unlock()
	if f := g.files[ino]; f != nil {
		return slices.Concat(slices.Collect(maps.Values(f.readers))...)
	}
	return nil
}
