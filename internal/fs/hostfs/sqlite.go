package hostfs

import (
	"context"
	"math"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// The users of an SQLite database in WAL mode share an index by mapping the file NAME-shm. A view's mappings are not
// coherent with anybody else's, so two sides would overwrite each other's commits. They must take turns instead.
//
// Each user has a lock on one byte of the index for as long as it maps it, and whoever gets that lock exclusively builds
// the index anew. A view holds that byte exclusively for all its programs together, and moves their own locks to another
// byte. SQLite on the other side then finds the database busy, and tries again for ten seconds before it reports an error.

const (
	indexSuffix = "-shm"
	// indexInUse is SQLite's UNIX_SHM_DMS.
	indexInUse = 128
	// indexInUseHere replaces it among the programs of a view. SQLite locks nothing there.
	indexInUseHere = 1 << 40
)

// wholeView owns the lock that a view has for all its programs. It ends with the last other owner of its file.
var wholeView = lockKey{owner: math.MaxUint64}

// moveIndexLock changes SQLite's lock on indexInUse to one on indexInUseHere, and reports whether l is that lock.
func (v *view) moveIndexLock(ino ids.Inode, l *meta.Lock) bool {
	if l.Kind == meta.LockFlock || l.Start != indexInUse || l.End != indexInUse {
		return false
	}
	v.Tree.mu.Lock()
	defer v.Tree.mu.Unlock()
	if in := v.inodes[ino]; in == nil || !strings.HasSuffix(in.name, indexSuffix) {
		return false
	}
	l.Start, l.End = indexInUseHere, indexInUseHere
	return true
}

// claimIndex gives the view the sole use of an index, or fails with EAGAIN. The caller is an owner of that file already.
func (v *view) claimIndex(ctx context.Context, ino ids.Inode, via uint64) error {
	fh, err := v.locker(ctx, vfs.Request{}, ino, wholeView, via) // it belongs to no one job
	if err == nil {
		_, _, err = v.use(ctx, fh, request{Op: opLock, Lock: &meta.Lock{Kind: meta.LockPosix, Type: unix.F_WRLCK, Start: indexInUse, End: indexInUse}}, nil)
	}
	return err
}
