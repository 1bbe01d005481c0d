package hostfs

import (
	"bytes"
	"context"
	"fmt"
	"maps"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// A change that a daemon leaves unanswered has an unknown outcome, which fails the job of a strict view. A busy job
// nearly always has one in progress. So before a planned restart, the daemons at both ends finish the changes that
// have begun, and begin no others.

const (
	// pausePoll is how often a pause looks whether the changes in progress have ended.
	pausePoll = time.Millisecond
	// answerTime is how long the last answers get to reach their nodes before the daemon exits.
	answerTime = 100 * time.Millisecond
	// expiryWait is how long a pause waits for an invalidation, which may itself wait for a change that is held back.
	expiryWait = 20 * time.Millisecond
)

// gate counts the changes in progress, and can keep new ones out.
type gate struct {
	closed atomic.Int32 // by so many pauses
	inside atomic.Int32
}

// enter reports whether a change may begin. If so, the caller must call leave.
func (g *gate) enter() bool {
	if g.inside.Add(1); g.closed.Load() == 0 {
		return true
	}
	g.leave()
	return false
}

func (g *gate) leave() { g.inside.Add(-1) }

// close returns when no change is in progress, or ctx has ended. The gate stays closed until open.
func (g *gate) close(ctx context.Context) {
	for g.closed.Add(1); g.inside.Load() > 0 && clock.Sleep(ctx, pausePoll); {
	}
}

func (g *gate) open() { g.closed.Add(-1) }

// Pause has the strict views of this node wait for its next daemon, or for resume.
func (s *Server) Pause(ctx context.Context) (resume func()) {
	if s.changing.close(ctx); len(s.Borrowers()) > 0 {
		clock.Sleep(ctx, answerTime)
	}
	return s.changing.open
}

// Pause leaves the strict views' further changes to the next daemon, or until resume.
func (vs *Views) Pause(ctx context.Context) (resume func()) {
	vs.mu.Lock()
	all := slices.Collect(maps.Values(vs.all))
	vs.mu.Unlock()
	resumed := make(chan struct{})
	var paused sync.WaitGroup
	for _, v := range all {
		if v.view.boot != 0 {
			paused.Add(1)
			go func() {
				resume := v.view.pause(ctx)
				paused.Done()
				<-resumed
				resume()
			}()
		}
	}
	paused.Wait()
	return func() { close(resumed) }
}

// pause also stops the invalidations. One could wait for a directory or a page that a held change has locked, and this
// process could then not exit.
func (v *view) pause(ctx context.Context) (resume func()) {
	select {
	case v.naming <- struct{}{}:
	case <-ctx.Done():
		return func() {}
	}
	for ctx.Err() == nil {
		v.changing.close(ctx)
		select {
		case v.applying <- struct{}{}:
			return func() { <-v.applying; v.changing.open(); <-v.naming }
		case <-time.After(expiryWait):
			v.changing.open()
			clock.Sleep(ctx, expiryWait)
		}
	}
	return func() { <-v.naming }
}

// stepSent is the vfs.Progress of a change that may have reached the other node.
const stepSent = 1

// begin admits a strict view's change that must not run twice.
func (v *view) begin(ctx context.Context, req vfs.Request) error {
	if req.Recorded().Step != 0 {
		v.failIfStrict(ctx, errUnknown)
		return errUnknown
	}
	for !v.changing.enter() {
		if !clock.Sleep(ctx, pausePoll) {
			return ctx.Err()
		}
	}
	req.AfterReply(v.changing.leave)
	req.Record(vfs.Progress{Step: stepSent})
	return nil
}

// A restart at either end closes a view's files, which releases their locks and destroys the deleted ones. That fails the
// job of a strict view, so whoever can put a restart off asks first.

func errRestartEndsJob(job string) error {
	return errs.E(errs.Busy, "", "", "a restart would end %s, because the job has locked one of those files, or has a deleted one open", job).
		WithRemedy("try again later, or end the job; unum ps lists the jobs")
}

// CheckRestart returns an error if a node with a strict view has a lock or a deleted file here.
func (s *Server) CheckRestart() error {
	for _, n := range s.Borrowers() {
		s.mu.Lock()
		g := s.guests[n]
		var handles []uint64
		if g != nil {
			handles = slices.Collect(maps.Keys(g.held))
		}
		s.mu.Unlock()
		for _, handle := range handles {
			fragile := false
			s.use(g, handle, func(f *os.File) error { // fails if the file has been closed meanwhile
				fragile = isLockedOrDeleted(int(f.Fd()))
				return nil
			})
			if fragile {
				return errRestartEndsJob(fmt.Sprintf("a job that has moved to node %v and uses this daemon's files", n))
			}
		}
	}
	return nil
}

func isLockedOrDeleted(fd int) bool {
	var st unix.Stat_t
	if unix.Fstat(fd, &st) == nil && st.Mode&unix.S_IFMT == unix.S_IFREG && st.Nlink == 0 {
		return true
	}
	info, _ := os.ReadFile(fmt.Sprint("/proc/self/fdinfo/", fd))
	return bytes.Contains(info, []byte("\nlock:"))
}

// CheckRestart returns an error if a strict view has a lock or a deleted file. A node that does not answer before ctx
// ends is taken to have no deleted file.
func (vs *Views) CheckRestart(ctx context.Context) error {
	vs.mu.Lock()
	all := slices.Collect(maps.Values(vs.all))
	vs.mu.Unlock()
	for _, v := range all {
		if v := v.view; v.boot != 0 && (v.locks.any() || v.usesDeletedFile(ctx)) {
			return errRestartEndsJob(fmt.Sprintf("a moved job that uses the files of node %v", v.node))
		}
	}
	return nil
}

func (v *view) usesDeletedFile(ctx context.Context) bool {
	inUse := map[ids.Inode]bool{}
	v.mu.Lock()
	for _, f := range v.files {
		if f.users > 0 {
			inUse[f.ino] = true
		}
	}
	v.mu.Unlock()
	for ino := range inUse {
		if e, err := v.Tree.GetAttr(ctx, vfs.Request{}, ino); err == nil && e.Attr.Nlink == 0 {
			return true
		}
	}
	return false
}
