package server

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
)

const (
	// clientWindow replaces meta.Window for client nodes.
	clientWindow = 1 << 12
	// maxClockLead bounds how far ahead a client node can set a ctime, which never goes back.
	maxClockLead = 48 * time.Hour
	// maxOverDisk bounds the bytes that a client node may flush into the reserve of the disks. An honest one has
	// accepted them before it knew that the disks were full.
	maxOverDisk = 32 << 20
	// metadataBytes is roughly what an operation that adds metadata takes on disk.
	metadataBytes = 512
	// numbersPerItem is how many reserved inode numbers cost as much as one operation.
	numbersPerItem = 16
)

// apply checks what the log cannot: paths, blocks, space, and the fields that coherence relies on. The log
// checks permissions (meta.Authorizer).
func (r *request) apply(ctx context.Context, q *ApplyRequest) (reply ApplyReply, err error) {
	if err := cmp.Or(checkForm(q), r.checkLeases()); err != nil {
		return reply, err
	}
	end, err := r.node.beginApply(q)
	if err != nil {
		return reply, err
	}
	defer end()
	done, err := read(r.s.cfg.State, func(v meta.View) (*meta.Results, error) { return v.Done(q.Session, q.Seq) })
	if err != nil {
		return reply, err
	}
	if done != nil {
		return r.repeat(ctx, q, done)
	}
	cached := r.cachedOps(q)
	switch i, err := r.checkPaths(ctx, q, false); {
	case err == nil:
	case i < cached:
		return reply, r.refuseFlush(err)
	case q.Prompt: // the client sends the last operation again, by itself
		q.Ops, q.Want, q.Keep, q.Prompt = q.Ops[:i], nil, nil, false
	default:
		return reply, err
	}
	if err := r.revealBlocks(q); err != nil {
		return reply, err
	}
	settle, err := r.admitGrowth(q)
	if err != nil {
		return reply, err
	}
	defer settle()
	ops := q.Ops
	if reply, err = r.s.apply(ctx, r.who.Node, q); err != nil {
		return reply, err
	}
	if c := reply.Commit; c != nil && c.Aborted != nil {
		r.denial = resultError(c.Aborted)
	}
	return reply, r.applied(ops, reply.Results, cached)
}

func resultError(r *meta.Result) error { return errs.E(errs.Class(r.Err), "", "", "%s", r.Why) }

// repeat answers a request whose results are in the log, even if the user has lost its rights since.
func (r *request) repeat(ctx context.Context, q *ApplyRequest, done *meta.Results) (reply ApplyReply, err error) {
	n := len(done.Ops)
	if n > len(q.Ops) || !bytes.Equal(done.Fingerprint, meta.Fingerprint(q.Ops[:n], q.Commit != nil)) || q.Own && n != len(q.Ops) {
		if q.Commit == nil && (q.Inherited || r.ss.isVisitor() && !q.Own) { // a site that runs release 0.5 does not set Inherited
			return r.repeatInherited(q, done.Ops)
		}
		return reply, meta.NotPermitted(fmt.Sprintf("sequence number %d was used for another request", q.Seq))
	}
	ops, cached := q.Ops, r.cachedOps(q)
	reply.Results = done.Ops
	if q.Commit != nil {
		reply.Commit = &CommitReply{Aborted: done.Aborted, Number: done.Number}
	} else if _, refused := r.checkPaths(ctx, q, true); refused == nil {
		if reply, err = r.s.apply(ctx, r.who.Node, q); err != nil { // for the leases; the log applies nothing twice
			return reply, err
		}
	}
	return reply, r.applied(ops, reply.Results, cached)
}

// repeatInherited answers a restarted daemon, which has rebuilt a request from its journal or knows only the last
// operation. The results do not belong to q's operations, so the leader derives no lease and no path from them.
func (r *request) repeatInherited(q *ApplyRequest, results []meta.Result) (ApplyReply, error) {
	if i := slices.IndexFunc(results, func(res meta.Result) bool { return meta.IsDenial(errs.Class(res.Err)) }); i >= 0 && q.Own {
		return ApplyReply{}, r.refuseFlush(resultError(&results[i]))
	}
	return ApplyReply{Results: results}, nil
}

// applied records the new names and the first denial among the results.
func (r *request) applied(ops []meta.Op, results []meta.Result, cached int) error {
	for i := range results {
		switch op, res := &ops[i], &results[i]; {
		case meta.IsDenial(errs.Class(res.Err)) && i < cached:
			return r.refuseFlush(resultError(res))
		case meta.IsDenial(errs.Class(res.Err)):
			r.denial = resultError(res)
			return nil
		case res.Err != 0:
		case op.Kind == meta.OpCreate || op.Kind == meta.OpLink:
			r.s.hints.put(res.Ino, op.Parent, op.Name)
			r.saw(res.Ino)
		case op.Kind == meta.OpRename:
			r.s.hints.put(res.Ino, op.ToParent, op.ToName)
		}
	}
	return nil
}

// cachedOps returns how many of the operations, from the first on, the client has already made in its cache.
func (r *request) cachedOps(q *ApplyRequest) int {
	r.l.mu.Lock()
	defer r.l.mu.Unlock()
	switch {
	case q.Commit != nil:
		return 0
	case q.Prompt:
		return len(q.Ops) - 1
	case q.Own || slices.ContainsFunc(q.Ops, func(op meta.Op) bool {
		return op.Kind == meta.OpWrite || op.Kind == meta.OpSetAttr && r.l.leases.holdsWrite(q.Session, op.Ino) && !r.l.leases.isWrittenDir(op.Ino)
	}):
		return len(q.Ops)
	}
	return 0
}

// refuseFlush makes a client whose cached changes are denied give up its session. It then saves them as lost
// changes, instead of believing that they are committed.
func (r *request) refuseFlush(why error) error {
	if !denied(why) && !errs.Has(why, errs.NotFound) { // a retry may succeed
		return why
	}
	r.denial = why
	return errs.E(errs.Stale, "apply", "", "pending changes were denied: %v", why)
}

// checkForm refuses requests that no honest client sends, and that the ordinary methods do not expect.
func checkForm(q *ApplyRequest) error {
	malformed := meta.NotPermitted("the request is malformed")
	if len(q.Ops) > meta.MaxOps || len(q.Want)+len(q.Keep)+len(q.Relinquish) > MaxAttrs || q.Acked > q.Seq ||
		q.Prompt && (q.Own || q.Commit != nil || len(q.Ops) < 2) || q.Commit != nil && (q.Own || len(q.Commit.Guards) > meta.MaxGuards) {
		return malformed
	}
	if q.Seq-q.Acked >= clientWindow {
		return errs.E(errs.Busy, "apply", "", "too many results are not acknowledged")
	}
	if q.Judged != nil && q.Judged.Ino == 0 { // 0 would match any inode, and skip its openers
		q.Judged.Ino = meta.NoInode
	}
	presumed := q.Own || q.Commit != nil
	for i := range q.Ops {
		op := &q.Ops[i]
		unnames := op.Kind == meta.OpUnlink || op.Kind == meta.OpRmdir || op.Kind == meta.OpRename
		switch {
		case q.Own && (op.Ino == 0 || len(op.Value) > MaxOwnXattr), // without Ino, no lease would be checked
			presumed && op.Kind == meta.OpRename && op.Ino == op.ToIno, // changed would miscount versions
			q.Open && unnames, // it would wait for itself while it has a claim
			op.Kind == meta.OpReserve && len(q.Ops) > 1:
			return malformed
		}
	}
	return checkRewrites(q.Ops)
}

// beginApply keeps two requests with one sequence number apart, so that repeat sees the first one's results.
func (n *clientNode) beginApply(q *ApplyRequest) (end func(), err error) {
	key := [2]uint64{uint64(q.Session), q.Seq}
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.applying[key] {
		return nil, errs.E(errs.Unavailable, "apply", "", "an earlier attempt is still in progress")
	}
	n.applying[key] = true
	return func() {
		n.mu.Lock()
		defer n.mu.Unlock()
		delete(n.applying, key)
	}, nil
}

// checkPaths checks that the user can reach all inodes that a request names. With an error it returns the index
// of the operation.
func (r *request) checkPaths(ctx context.Context, q *ApplyRequest, repeated bool) (i int, err error) {
	latest := clock.Cluster().Add(maxClockLead).UnixNano()
	err = r.view(ctx, func(v *userView) error {
		if v.strict = q.Commit != nil; v.strict {
			for _, g := range q.Commit.Guards {
				if err := v.checkEntry(g.Parent, g.Name, g.Ino); errs.Has(err, errs.NotFound) {
					return errs.E(errs.NameTooOld, "commit", "", "%v", err)
				} else if err != nil {
					return err
				}
			}
		}
		for i = range q.Ops {
			op := &q.Ops[i]
			op.Time = min(op.Time, latest)
			if op.Kind == meta.OpAccess {
				op.Atime = min(op.Atime, latest)
			}
			if err := v.checkOp(op, repeated); err != nil {
				return err
			}
		}
		v.quick = true
		q.Want = slices.DeleteFunc(q.Want, func(ino ids.Inode) bool { _, err := v.access(ino, 0); return err != nil })
		return nil
	})
	return i, err
}

func (v *userView) checkOp(op *meta.Op, repeated bool) error {
	if err := v.r.mayWrite(); err != nil && op.Kind != meta.OpDrop && op.Kind != meta.OpAccess {
		return err
	}
	switch op.Kind {
	case meta.OpDrop:
		return nil
	case meta.OpReserve:
		v.r.chargeItems(int(min(op.Len, meta.MaxReserved) / numbersPerItem))
		return nil
	case meta.OpAccess: // it needs no lease, so the right may have ended since the read
		v.quick = true
		if _, err := v.access(op.Ino, meta.MayRead); err != nil || v.r.allowed != ReadWrite {
			op.Atime = 0
		}
		v.quick = false
		return nil
	case meta.OpCreate:
		if op.Ino != 0 && !repeated {
			if by, _, err := v.reservedFor(op.Ino); err != nil || by != v.r.ss.id {
				return cmp.Or(err, meta.NotPermitted(fmt.Sprintf("inode number %d is not reserved for the session", op.Ino)))
			}
		}
		return v.checkEntry(op.Parent, op.Name, 0)
	case meta.OpUnlink, meta.OpRmdir, meta.OpLink:
		if op.Kind == meta.OpRmdir {
			v.noteRemoval(op)
		}
		return v.checkEntry(op.Parent, op.Name, op.Ino)
	case meta.OpRename:
		return cmp.Or(v.checkEntry(op.Parent, op.Name, op.Ino), v.checkEntry(op.ToParent, op.ToName, op.ToIno))
	case meta.OpSetAttr, meta.OpWrite, meta.OpPunch, meta.OpSetXattr, meta.OpRemoveXattr, meta.OpSetLock:
		return v.mayName(op.Ino, 0)
	}
	return meta.NotPermitted(fmt.Sprintf("a client node cannot use operation %d", op.Kind))
}

// checkEntry checks a directory and the inode that a name in it is presumed to lead to. Either may be 0.
func (v *userView) checkEntry(dir ids.Inode, name string, ino ids.Inode) error {
	if dir != 0 {
		err := v.search(dir)
		if errs.Has(err, errs.NotFound) {
			err = v.mayName(dir, meta.MayExec)
		}
		if err != nil {
			return err
		}
	}
	if ino == 0 {
		return nil
	}
	if a, err := v.Lookup(dir, name); err == nil && a.Ino == ino && !isDir(&a) {
		v.r.s.hints.put(ino, dir, name)
	}
	return v.mayName(ino, 0)
}

// admitGrowth enforces the quota and the disks' reserve. The caller calls settle when the request has ended.
func (r *request) admitGrowth(q *ApplyRequest) (settle func(), err error) {
	free, limits := r.Storage.Room(r.volume())
	size := 0
	for i := range q.Ops {
		switch op := &q.Ops[i]; op.Kind {
		case meta.OpWrite:
			for _, e := range op.Extents {
				size += metadataBytes + len(e.Data)
			}
		case meta.OpCreate, meta.OpLink, meta.OpSetXattr:
			size += metadataBytes + len(op.Value) + len(op.Target)
		}
	}
	if err := r.admitBytes(free, size); err != nil {
		return nil, err
	}
	return r.admitQuota(q, limits)
}

// admitBytes refuses data that would use up the reserve of the disks.
func (r *request) admitBytes(free uint64, size int) error {
	n := r.node
	n.mu.Lock()
	defer n.mu.Unlock()
	switch {
	case size == 0:
	case free >= uint64(size):
		n.overDisk = 0
	case n.overDisk+uint64(size) > maxOverDisk:
		return r.refuseSpace("the storage nodes are full")
	default:
		n.overDisk += uint64(size)
	}
	return nil
}

func (r *request) refuseSpace(why string) error {
	r.denial = meta.NotPermitted(why)
	return errs.E(errs.NoSpace, "write", "", "%s", why)
}
