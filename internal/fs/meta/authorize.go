package meta

import (
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"strings"
	"syscall"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
)

// The state machine authorizes the operations of client nodes itself. Each is thus checked against exactly the
// state that it changes, including the effects of earlier operations in its entry.

const (
	setID = sISUID | sISGID // both set-ID bits
	// maxClientRanges bounds the unused reservations of inode numbers in a client node's session.
	maxClientRanges = 256
)

// UserXattrs is the prefix of the extended attributes that a file's permissions govern.
const UserXattrs = "user."

var errSetID = NotPermitted("a client node cannot set a file's set-user-ID or set-group-ID bit")

// Denied returns the error for missing permission bits. Its class is the one that reaches programs as EACCES.
func Denied(ino ids.Inode, want uint32) error {
	return errs.E(errs.Unauthorized, "", "", "no permission %s on inode %d", permissionText[want&7], ino)
}

// IsDenial reports whether a class is one with which authorization fails.
func IsDenial(c errs.Class) bool { return c == errs.Unauthorized || c == errs.Permission }

// Authorizer decides which operations the user of a client node may perform. As in NFS, an owner needs no
// permission bits: it could change them, and its open files must survive a chmod.
type Authorizer struct {
	User User
	// Attr returns nil for an inode that does not exist. The operation then fails by itself.
	Attr func(ids.Inode) *Attr
	// Entry returns the inode that a name leads to, or 0.
	Entry func(dir ids.Inode, name string) ids.Inode
	// Permits checks the mode and ACL of another user's inode.
	Permits func(a *Attr, want uint32) bool
}

// Check returns nil if the operation is allowed, and otherwise an error for which IsDenial holds.
func (z *Authorizer) Check(op *Op) error {
	if op.Volume != 0 {
		return NotPermitted("a client node cannot mount or unmount volumes")
	}
	if (op.Kind == OpCreate || op.Kind == OpLink) && Reserved(op.Parent, op.Name) || Reserved(op.ToParent, op.ToName) {
		return NotPermitted("the name is reserved here")
	}
	switch op.Kind {
	case OpDrop, OpReserve, OpAccess: // the leader checks access times, because their refusal is not an error
		return nil
	case OpCreate:
		return z.create(op)
	case OpUnlink, OpRmdir:
		return z.unname(op.Parent, op.Name, false)
	case OpRename:
		if op.Flags&RenameWhiteout != 0 {
			return NotPermitted("a client node cannot create devices")
		}
		moves := op.Parent != op.ToParent
		return cmp.Or(z.unname(op.Parent, op.Name, moves), z.unname(op.ToParent, op.ToName, moves && op.Flags&RenameExchange != 0))
	case OpLink, OpSetAttr, OpWrite, OpPunch, OpSetXattr, OpRemoveXattr, OpSetLock:
		if a := z.Attr(op.Ino); a != nil {
			return z.change(op, a)
		}
		return nil
	}
	return NotPermitted(fmt.Sprintf("a client node cannot use operation %d", op.Kind))
}

// Reserved reports whether mounts give a name a meaning of their own.
func Reserved(dir ids.Inode, name string) bool {
	return name == ProcName && dir == ids.RootInode || name == SnapshotsName && dir == dir.Volume().Root()
}

func (z *Authorizer) need(a *Attr, want uint32) error {
	if a == nil || z.User.Owns(a) || z.Permits(a, want) {
		return nil
	}
	return Denied(a.Ino, want)
}

func (z *Authorizer) create(op *Op) error {
	dir, kind := z.Attr(op.Parent), op.Mode&sIFMT
	switch {
	case dir == nil:
		return nil
	case !z.User.Is(op.Uid) || dir.Mode&sISGID == 0 && !z.User.In(op.Gid):
		return NotPermitted(fmt.Sprintf("the user cannot create a file as %d:%d", op.Uid, op.Gid))
	case kind == syscall.S_IFCHR || kind == syscall.S_IFBLK:
		return NotPermitted("a client node cannot create devices")
	case kind != sIFDIR && op.Mode&setID != 0:
		return errSetID
	}
	return z.need(dir, MayWrite|MayExec)
}

// unname checks the removal or replacement of a name. With moves, its inode gets another parent.
func (z *Authorizer) unname(parent ids.Inode, name string, moves bool) error {
	dir := z.Attr(parent)
	if err := z.need(dir, MayWrite|MayExec); err != nil || dir == nil {
		return err
	}
	switch a := z.Attr(z.Entry(parent, name)); {
	case a == nil:
		return nil
	case a.Volume != 0:
		return NotPermitted("a client node cannot move or unmount volumes")
	case moves && isDir(a.Mode):
		return cmp.Or(z.User.CheckSticky(dir, a), z.need(a, MayWrite))
	default:
		return z.User.CheckSticky(dir, a)
	}
}

func (z *Authorizer) change(op *Op, a *Attr) error {
	switch op.Kind {
	case OpLink:
		if want, err := z.User.LinkNeeds(a); err != nil || z.need(a, want) != nil {
			return ErrNotOwner
		}
		return z.need(z.Attr(op.Parent), MayWrite|MayExec)
	case OpSetAttr:
		return z.setAttr(op, a)
	case OpSetXattr, OpRemoveXattr:
		return z.xattr(op, a)
	case OpSetLock:
		return z.lock(op.Lock, a)
	}
	return z.need(a, MayWrite)
}

// setAttr lets a writer who is not the owner do what a flush of writes does: set the size and the times, and
// clear set-ID bits.
func (z *Authorizer) setAttr(op *Op, a *Attr) error {
	if op.Mask&SetMode != 0 {
		changed := (op.Mode ^ a.Mode) & 0o7777
		switch {
		case !isDir(a.Mode) && changed&op.Mode&setID != 0:
			return errSetID
		case !z.User.Owns(a) && (isDir(a.Mode) || changed&^setID != 0):
			return ErrNotOwner
		}
	}
	return cmp.Or(z.User.CheckChown(a, op.Mask, op.Uid, op.Gid), z.need(a, MayWrite))
}

func (z *Authorizer) xattr(op *Op, a *Attr) error {
	switch {
	case IsList(op.Name) && z.User.Owns(a):
		return nil
	case IsList(op.Name):
		return ErrNotOwner
	case op.Name == Capabilities && op.Kind == OpRemoveXattr: // precedes a write
		return z.need(a, MayWrite)
	case strings.HasPrefix(op.Name, UserXattrs):
		return cmp.Or(z.User.CheckUserXattr(a), z.need(a, MayWrite))
	}
	return NotPermitted("a client node can change only ACLs and attributes in the user namespace")
}

func (z *Authorizer) lock(l *Lock, a *Attr) error {
	switch {
	case l == nil || l.Domain != 0 || l.Server != 0:
		return NotPermitted("a client node can lock only for its own session")
	case l.Type == syscall.F_UNLCK || z.need(a, MayWrite) == nil:
		return nil
	case l.Kind == LockPosix && l.Type == syscall.F_WRLCK:
		return Denied(a.Ino, MayWrite)
	}
	return z.need(a, MayRead)
}

// authorizeAs makes the command's operations subject to a user's rights.
func (t *txn) authorizeAs(u *User) {
	if u == nil {
		return
	}
	t.authorizer = &Authorizer{
		User: *u,
		Attr: func(ino ids.Inode) *Attr {
			if n := t.node(ino); n != nil {
				return &n.Attr
			}
			return nil
		},
		Entry:   func(dir ids.Inode, name string) ids.Inode { ino, _ := t.entry(dir, name); return ino },
		Permits: func(a *Attr, want uint32) bool { return t.permits(u, a, want) },
	}
}

func (s *store) permits(u *User, a *Attr, want uint32) bool {
	acl, _ := s.Get(s.named(tagXattr, a.Ino, AccessList))
	return u.Permits(a, acl, want)
}

// doAuthorized is do, within the rights of the command's user if it has one. A denial also stops all later
// operations, so that an empty file cannot replace a good one.
func (t *txn) doAuthorized(op *Op) Result {
	switch {
	case t.authorizer == nil:
		return t.do(op)
	case t.denied:
		return Result{Err: uint8(errs.Permission), Why: "an earlier operation was denied"}
	case op.Kind == OpReserve && len(t.own.Numbers) >= maxClientRanges:
		return Result{Err: uint8(errs.NoSpace), Why: "the session has too many unused inode numbers"}
	}
	err := t.authorizer.Check(op)
	if t.work > maxClientWork {
		err = ErrTooMuchWork
	}
	if err != nil {
		t.denied = true
		return Result{Err: uint8(errs.ClassOf(err)), Why: err.Error()}
	}
	n := t.node(op.Ino)
	if n == nil {
		return t.do(op)
	}
	// Privileges end as they would in a kernel, whatever the client has asked for.
	safe, gid := *op, n.Attr.Gid
	if op.Kind == OpSetAttr && op.Mask&SetGid != 0 {
		gid = op.Gid
	}
	foreign := !t.authorizer.User.KeepsSetgid(gid)
	strips := op.Kind == OpWrite || op.Kind == OpPunch || op.Kind == OpSetAttr && op.Mask&(SetSize|SetUid|SetGid) != 0
	if strips || foreign && op.Kind == OpSetXattr && op.Name == AccessList {
		safe.Mask |= KillPriv
	}
	if strips && foreign {
		safe.Mask |= t.killMask()
	}
	if foreign && op.Kind == OpSetAttr {
		safe.Mode &^= sISGID
	}
	r := t.do(&safe)
	if strips && r.Err == 0 && n.Xattrs > 0 {
		t.deleteXattr(n, Capabilities)
	}
	return r
}

// Fingerprint identifies operations by the fields that stay the same when a request is repeated. The leader
// interprets stored results by the repeated request, so a client node must not be able to exchange it.
func Fingerprint(ops []Op, atomic bool) []byte {
	b := fmt.Append(nil, atomic)
	for i := range ops {
		op := &ops[i]
		for _, n := range [...]uint64{uint64(op.Kind), uint64(op.Parent), uint64(op.ToParent), uint64(op.Flags), uint64(op.Mode), uint64(len(op.Name)), uint64(len(op.ToName))} {
			b = binary.AppendUvarint(b, n)
		}
		if b = append(append(b, op.Name...), op.ToName...); op.Kind == OpCreate {
			b = binary.AppendUvarint(b, uint64(op.Ino))
		}
	}
	sum := sha256.Sum256(b)
	return sum[:]
}
