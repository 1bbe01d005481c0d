package hostfs

import (
	"context"
	"hash/fnv"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/vfs"
	"github.com/unum-os/unum/internal/sys/procinfo"
)

// A strict view serves one job, with its steps, that was written for local files and has been moved away from them. Such a job may
// ignore an I/O error that a local disk would never report. So a strict view is lost as a whole at the first such
// error, and holds the error back until the job's node has had time to kill the job.

// killGrace is how long a strict view stays mounted after it is lost.
const killGrace = 2 * time.Second

// sharedMemory is the only local mount below a foreign one that can be looked up, and only by a strict view.
const sharedMemory = "dev/shm"

// Boot identifies this boot of the machine, or of the container that the daemon runs in. It is never 0.
var Boot = sync.OnceValue(func() uint64 {
	h := fnv.New64a()
	h.Write(strconv.AppendUint([]byte(clock.BootID()), procinfo.StatOf(1).Born, 10))
	return h.Sum64() | 1
})

// The reasons for which a view is lost. Each completes the sentence "it used the files of node n1, ".
var (
	errRebooted  = errs.E(errs.Stale, "", "", "which has been rebooted")
	errLocksLost = errs.E(errs.Stale, "", "", "and lost its locks there when a daemon restarted")
	errFileLost  = errs.E(errs.Stale, "", "", "and lost a file that it had open there")
	errUnknown   = errs.E(errs.IO, "", "", "and the outcome of one of its operations there is unknown")
	errReplaced  = errs.E(errs.Stale, "", "", "where a top-level directory that it uses has been replaced or mounted over")
	errUnmounted = errs.E(errs.Unavailable, "", "", "and their mount has ended")
)

// loss records why a view is of no use any more.
type loss struct {
	once  sync.Once
	done  chan struct{}
	cause error // set before done is closed
}

func (l *loss) record(cause error) {
	l.once.Do(func() {
		l.cause = cause
		close(l.done)
	})
}

// makeStrict ties the view to one boot of its node.
func (v *view) makeStrict(boot uint64) {
	v.boot, v.diary.first.Boot = boot, boot
	v.presence = v.hold(&handle{node: v.node})
}

// failIfStrict gives a strict view up, and returns when the caller may report the error to its program. v may be nil.
func (v *view) failIfStrict(ctx context.Context, cause error) {
	if v == nil || v.boot == 0 {
		return
	}
	v.loss.record(cause)
	select {
	case <-v.ended:
	case <-ctx.Done():
	}
}

// networkFault returns why a request's error is one that a local disk would not have reported, or nil.
func networkFault(ctx context.Context, q *request, a *answer, err error) error {
	_, answered := err.(syscall.Errno)
	switch {
	case err == nil, q.Op == opClose:
		return nil
	case ctx.Err() != nil && (q.repeatable() || q.Op == opLock || err != syscall.EHOSTDOWN): // the program has been interrupted
		return nil
	case err == syscall.ESTALE && (q.onHandle() || q.Op == opLock):
		return errFileLost
	case err == syscall.ESTALE && q.looksAtTopDirectory():
		return errReplaced
	case err == syscall.EHOSTDOWN, !answered, a.Unserved != "": // of which checkAnswer has recorded the cause
		return errUnknown
	}
	return nil
}

// looksAtTopDirectory reports whether a request reads a directory in the root. Each is a mount in the job's root, so
// the kernel cannot look it up again if it is stale.
func (q *request) looksAtTopDirectory() bool {
	return (q.Op == opStat || q.Op == opLookup || q.Op == opList) && q.At.Is.Type == syscall.S_IFDIR && q.At.Path != top && !strings.Contains(q.At.Path, "/")
}

// unserved returns the foreign mount in which a request looks for its user's files, or "". It would appear empty.
func (s *Server) unserved(q *request) string {
	if q.Op != opLookup && q.Op != opList || q.As == nil {
		return ""
	}
	if m, _, err := s.mounts.over(q.At.Path); err == nil && !m.disk && !HoldsNoFilesOf(m.line, q.As.UID) {
		return m.line.Mountpoint
	}
	return ""
}

// isSetID reports whether a program's mode gives it another user or group.
func isSetID(a *meta.Attr) bool {
	return a.Mode&syscall.S_ISUID != 0 || a.Mode&(syscall.S_ISGID|syscall.S_IXGRP) == syscall.S_ISGID|syscall.S_IXGRP
}

// checkPrivileges gives a strict view up if a caller starts a program that would have had other IDs on its own node.
// Here it would run without them, and a script may not notice that it has failed.
func (v *view) checkPrivileges(ctx context.Context, caller vfs.Request, ino ids.Inode, a *meta.Attr) error {
	gains := a.Mode&syscall.S_ISUID != 0 && a.Uid != caller.Uid || a.Mode&syscall.S_ISGID != 0 && a.Gid != caller.Gid
	if v.boot == 0 || caller.Uid == 0 || !isSetID(a) || !gains {
		return nil
	}
	_, p, _ := v.at(ino)
	v.failIfStrict(ctx, errs.E(errs.Permission, "", "", "and has started the set-ID program %q, which works only there; give such a job --movable=no", "/"+p.Path))
	return syscall.EACCES
}

// checkAnswer gives a strict view up if an answer shows that its node has forgotten what the job relies on.
func (v *view) checkAnswer(a *answer, lastSession uint64) {
	switch {
	case v.boot == 0:
	case a.Rebooted:
		v.loss.record(errRebooted)
	case a.Unserved != "":
		v.loss.record(errs.E(errs.NotSupported, "", "", "which cannot serve the mount at %q that it has gained since the move", a.Unserved))
	case lastSession != 0 && lastSession != a.Session && v.locks.any():
		v.loss.record(errLocksLost)
	}
}

// writesByMapping reports whether the job of a strict view has written to an inode through a mapping, and still has it
// open. Each write-back comes back as a change. If that dropped the pages, the dirty ones would be written back again,
// and a program that keeps its shared memory there would do little else. The caller holds v.mu.
func (v *view) writesByMapping(ino ids.Inode) bool {
	return v.boot != 0 && slices.ContainsFunc(v.handlesOf(ino), func(fh uint64) bool { return v.files[fh] != nil && v.files[fh].mapped })
}

// GetStrict mounts a strict view of the given boot of a node. It ends with release.
func (vs *Views) GetStrict(ctx context.Context, node ids.Node, p Person, boot uint64) (v *View, release func(), err error) {
	return vs.get(ctx, node, p, boot)
}

// Dir returns the directory below which the views are mounted; "" if vs is nil.
func (vs *Views) Dir() string {
	if vs == nil {
		return ""
	}
	return vs.dir
}

// notePresence records that a guest has a strict view, until it closes the handle.
func (s *Server) notePresence(ctx context.Context, g *guest, handle uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if ctx.Err() == nil && len(g.strict) < maxHeld { // else the close may have overtaken this request
		g.strict[handle] = true
	}
}

// Borrowers lists the nodes that run a job with a strict view of this node. A node that has become unresponsive stays
// in the list for as long as its jobs wait for this one.
func (s *Server) Borrowers() (nodes []ids.Node) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for n, g := range s.guests {
		if len(g.strict) > 0 {
			nodes = append(nodes, n)
		}
	}
	slices.Sort(nodes)
	return nodes
}

// lookupSharedMemory describes /dev/shm, if it is a local mount.
func (s *Server) lookupSharedMemory(q *request) (answer, error) {
	fd, _, err := s.find(place{Path: sharedMemory})
	if err != nil || fd < 0 {
		return answer{}, syscall.ENOENT
	}
	defer syscall.Close(fd)
	return s.describe(q, fd)
}
