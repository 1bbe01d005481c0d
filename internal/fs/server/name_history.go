package server

import (
	"context"
	"slices"
	"syscall"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/lease"
	"github.com/unum-os/unum/internal/fs/meta"
)

// A change of one name costs the others their leases on the directory, but not what they know of it:
// they are told which names have changed since.

// dirHistory remembers the recent changes to directories. tenure.mu guards it.
type dirHistory struct {
	lease.Changes             // which sessions have changed a directory lately
	trail         lease.Trail // which names they have changed
}

// record adds a session's committed operations.
func (d *dirHistory) record(by ids.Session, ops []meta.Op, done []meta.Result) {
	if len(done) != len(ops) { // the results are of what an earlier process of the client has sent
		return
	}
	now := clock.Now()
	versions := map[ids.Inode]uint64{} // backwards: of a ship only the last result has a directory's
	for i := range slices.Backward(ops) {
		op := &ops[i]
		if done[i].Err != 0 || op.Kind == meta.OpRename && op.Ino == op.ToIno { // neither advances a version
			continue
		}
		for _, dir := range op.Dirs() {
			d.Note(now, by, dir)
			if a := done[i].AttrOf(dir); a != nil {
				versions[dir] = a.Version
			}
			if v := versions[dir]; v != 0 {
				name, other := namesIn(op, dir)
				d.trail.Note(dir, v, name, other)
				versions[dir] = v - 1
			}
		}
	}
}

// namesBetween returns the names that have changed between two versions of a directory, if all are known.
func (d *dirHistory) namesBetween(dir ids.Inode, from, to uint64) (names []string, known bool) {
	return d.trail.Between(dir, from, to)
}

// namesIn returns the names that an operation changes in one of its directories. A user who may list that one must
// not learn a name in the other.
func namesIn(op *meta.Op, dir ids.Inode) (name, other string) {
	switch {
	case op.Kind != meta.OpRename || dir != op.ToParent:
		return op.Name, ""
	case dir != op.Parent:
		return op.ToName, ""
	}
	return op.Name, op.ToName
}

// since tells where the names lead that were changed in a directory since a version.
func (s *Server) since(ctx context.Context, from ids.Node, q *SinceRequest) (SinceReply, error) {
	l, err := s.enter(ctx, from, &q.Caller)
	if err != nil {
		return SinceReply{}, err
	}
	return read(s.cfg.State, func(v meta.View) (SinceReply, error) {
		dir, err := v.GetAttr(q.Dir)
		if err != nil || dir.Version-q.Version > MaxSince {
			return SinceReply{}, err
		}
		l.mu.Lock()
		names, known := l.dirs.namesBetween(q.Dir, q.Version, dir.Version)
		l.mu.Unlock()
		if !known {
			return SinceReply{}, nil
		}
		r := SinceReply{Version: dir.Version}
		for _, name := range names {
			a, err := v.Lookup(q.Dir, name)
			if err != nil && !errs.Has(err, errs.NotFound) {
				return SinceReply{}, err
			}
			r.Entries = append(r.Entries, meta.Dirent{Name: name, Ino: a.Ino, Mode: a.Mode & syscall.S_IFMT})
		}
		return r, nil
	})
}
