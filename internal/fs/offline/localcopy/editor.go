package localcopy

import (
	"maps"
	"math"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
)

const (
	// AtEnd is the offset of a write that appends.
	AtEnd = math.MaxUint64
	// recordBytes is roughly what a change other than content takes on disk.
	recordBytes = 512
)

// Editor makes this machine's changes in the tree, with the results that the volume would give, and records their bases.
type Editor struct {
	mu      *sync.Mutex // Copy.mu
	now     func() time.Time
	rights  func() meta.User
	store   *store
	chunks  *chunkStore
	tree    *tree
	pending *pendingSet
	repos   *repositories
	undo    *UndoLog
	cache   *Cache
	redo    redoLog

	syncHeld func() error // Copy.syncHeld

	changed Tick // of the latest change by a program
}

// Changed returns the Tick of the latest change by a program.
func (e *Editor) Changed() Tick {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.changed
}

// Apply makes a change in a disconnected Copy, and returns the attributes of the node that it concerns. Inodes are
// IDs, and names presume none. OpWrite puts Value at Off, and raises the size to Size. The caller has checked permissions.
//
// A connected Copy accepts only changes to removed files that are open here and unknown to the volume.
func (e *Editor) Apply(op meta.Op) (meta.Attr, error) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if n := e.tree.node(op.Ino); !e.pending.isDisconnected() && (n == nil || n.Remote != 0 || op.Parent != 0) {
		return meta.Attr{}, errs.NotFound.Err()
	}
	if err := e.authorize(&op); err != nil {
		return meta.Attr{}, err
	}
	if e.pending.isDisconnected() && e.redo.log != nil {
		// The next daemon must find the state to which the change applies, such as a file that has just been fetched.
		if !e.store.canRedo() {
			if err := e.syncHeld(); err != nil {
				return meta.Attr{}, err
			}
		}
		defer func() { e.store.unlogged = false }()
	}
	asked, before := op, e.tree.currentTick()
	n, err := e.apply(&op, 0)
	if err != nil {
		return meta.Attr{}, err
	}
	if e.pending.isDisconnected() {
		e.redo.add(before, &asked)
	}
	if setsPresentTime(&op) {
		n.Written = n.Cur.Attr.Mtime
	}
	e.repos.recordChange(Link{op.Parent, op.Name}, n.name())
	return n.attr(), nil
}

// authorize refuses now what the volume would refuse later, such as a device or a set-ID bit.
func (e *Editor) authorize(op *meta.Op) error {
	z := meta.Authorizer{
		User: e.rights(),
		Attr: func(id ids.Inode) *meta.Attr {
			if n := e.tree.node(id); n != nil {
				return &n.Cur.Attr
			}
			return nil
		},
		Entry:   func(dir ids.Inode, name string) ids.Inode { return idOf(e.tree.at(Link{dir, name})) },
		Permits: func(*meta.Attr, uint32) bool { return true }, // the caller has checked them
	}
	return z.Check(op)
}

// apply makes a change. created is the volume's number for the result of an OpCreate, if it has one.
func (e *Editor) apply(op *meta.Op, created ids.Inode) (*node, error) {
	op.Time, e.changed = e.now().UnixNano(), e.tree.tick()
	switch op.Kind {
	case meta.OpCreate:
		return e.create(op, created)
	case meta.OpUnlink, meta.OpRmdir:
		return e.remove(op)
	case meta.OpRename:
		return e.rename(op)
	}
	n, err := e.tree.use(op.Ino)
	if err != nil {
		return nil, err
	}
	switch op.Kind {
	case meta.OpLink:
		err = e.link(op, n)
	case meta.OpWrite, meta.OpPunch:
		err = e.changeContent(op, n)
	case meta.OpSetAttr:
		err = e.setAttr(op, n)
	case meta.OpSetXattr, meta.OpRemoveXattr:
		err = e.changeXattr(op, n)
	default:
		err = errs.NotSupported.Err()
	}
	return n, err
}

// changeNode records that a node is about to change.
func (e *Editor) changeNode(n *node, op *meta.Op) *meta.Attr {
	e.pending.pinBase(n)
	e.tree.touch(n)
	a := &n.Cur.Attr
	a.Changed(op.Time)
	if op.Mask&meta.KillPriv != 0 {
		a.Mode = meta.ModeAfterWrite(a.Mode, a.Gid, e.rights().KeepsSetgid)
	}
	return a
}

// changeName makes a name lead to n, or nowhere, and updates the directory's attributes.
func (e *Editor) changeName(l Link, n *node, op *meta.Op) {
	a := &e.tree.node(l.Dir).Cur.Attr
	if old := e.tree.at(l); old != nil {
		if a.Size -= min(a.Size, 1); old.isDir() && a.Nlink > 2 {
			a.Nlink--
		}
	}
	if n != nil {
		if a.Size++; n.isDir() {
			a.Nlink++
		}
	}
	a.Changed(op.Time)
	a.Mtime = a.Ctime
	e.changeEntry(l, n)
}

// changeEntry is tree.setEntry for a change that was made on this machine.
func (e *Editor) changeEntry(l Link, n *node) {
	e.undo.changingName(l, n)
	was := e.pending.was(l)
	var tries []tried
	if c := e.pending.changeAt(l); c != nil {
		tries, c.At = c.Tried, e.tree.tick()
	}
	if !e.pending.isDisconnected() {
		tries = append(tries, tried{At: e.tree.tick(), ID: idOf(n)})
	}
	e.tree.setEntry(l, n)
	e.pending.setBase(l, was, tries)
	e.tree.touch(e.tree.node(l.Dir))
}

func (e *Editor) checkAbsent(l Link) error {
	n, err := e.pending.find(l)
	if n != nil {
		return errs.Exists.Err()
	}
	if err == nil && e.pending.isDisconnected() {
		err = e.store.checkSpace(recordBytes)
	}
	return err
}

func (e *Editor) create(op *meta.Op, remote ids.Inode) (*node, error) {
	l, named := Link{op.Parent, op.Name}, op.Flags&meta.CreateTmpfile == 0
	d, err := e.tree.use(op.Parent)
	if err == nil && named {
		err = e.checkAbsent(l)
	}
	if err != nil {
		return nil, err
	}
	v := version{Target: op.Target}
	if v.Attr, err = op.Made(&d.Cur.Attr); err != nil {
		return nil, err
	}
	if v.kind() == syscall.S_IFREG {
		v.Data = &content{}
	}
	if !named {
		v.Attr.Nlink = 0
	}
	acl := d.Cur.Xattrs[meta.DefaultList]
	inherited, err := v.Attr.Inherit(acl, op.Umask)
	if err != nil {
		return nil, err
	}
	for _, name := range inherited {
		v.Xattrs = withXattr(v.Xattrs, name, acl, true)
	}
	n := e.tree.add(remote, v)
	n.Complete, n.Kept = n.isDir(), d.Kept
	e.pending.pinBase(n)
	e.tree.touch(n)
	if named {
		e.changeName(l, n, op)
	}
	return n, nil
}

func (e *Editor) link(op *meta.Op, n *node) error {
	l := Link{op.Parent, op.Name}
	switch err := e.checkAbsent(l); {
	case err != nil:
		return err
	case n.Lost:
		return n.check()
	case n.isDir():
		return errs.Permission.Err()
	case n.Cur.Attr.Nlink >= meta.MaxLink:
		return errs.TooManyLinks.Err()
	case n.Remote == 0 && !n.cached():
		return errs.NotFound.Err()
	}
	if !n.alive() && n.Remote != 0 { // an unnamed file ends with the session
		n.Born = e.tree.tick()
	}
	e.changeNode(n, op).Nlink++
	e.changeName(l, n, op)
	return nil
}

// existing returns the node of a name that is about to be moved or removed.
func (e *Editor) existing(l Link) (*node, error) {
	n, err := e.pending.find(l)
	switch {
	case err != nil:
		return nil, err
	case n == nil:
		return nil, errs.NotFound.Err()
	case e.tree.foreign(n):
		return nil, errs.Busy.Err()
	}
	return n, nil
}

func (e *Editor) checkRemovable(n *node, dir bool) error {
	switch {
	case dir && !n.isDir():
		return errs.NotDir.Err()
	case !dir && n.isDir():
		return errs.IsDir.Err()
	case !dir || !e.pending.isDisconnected():
		return nil
	case len(n.entries) > 0:
		return errs.NotEmpty.Err()
	case !n.Complete:
		return MissError{n.ID}
	}
	return nil
}

// unname is called before a node loses a name permanently.
func (e *Editor) unname(n *node, op *meta.Op) {
	a := e.changeNode(n, op)
	if a.Nlink = max(a.Nlink, uint32(len(n.names))) - 1; n.isDir() {
		a.Nlink = 0
		for name := range n.entries { // other nodes have removed them
			e.cache.forgetEntry(Link{n.ID, name})
		}
	}
}

func (e *Editor) remove(op *meta.Op) (*node, error) {
	l := Link{op.Parent, op.Name}
	n, err := e.existing(l)
	if err == nil {
		err = e.checkRemovable(n, op.Kind == meta.OpRmdir)
	}
	if err != nil {
		return nil, err
	}
	e.unname(n, op)
	e.changeName(l, nil, op)
	return n, nil
}

func (e *Editor) rename(op *meta.Op) (*node, error) {
	from, to, exchange := Link{op.Parent, op.Name}, Link{op.ToParent, op.ToName}, op.Flags == meta.RenameExchange
	n, err := e.existing(from)
	if err != nil {
		return nil, err
	}
	old, err := e.pending.find(to)
	if old != nil || exchange {
		old, err = e.existing(to)
	}
	switch {
	case err != nil:
	case op.Flags&^meta.RenameNoReplace != 0 && !exchange:
		err = errs.Invalid.Err()
	case old != nil && op.Flags == meta.RenameNoReplace:
		err = errs.Exists.Err()
	case old == n:
		return n, nil
	case n.Lost: // an incomplete file must not replace a good one
		err = n.check()
	case e.tree.within(e.tree.node(to.Dir), n) || exchange && e.tree.within(e.tree.node(from.Dir), old):
		err = errs.Invalid.Err()
	case old != nil && !exchange:
		err = e.checkRemovable(old, n.isDir())
	}
	if err != nil {
		return nil, err
	}
	var left *node
	if exchange {
		left = old
		e.changeNode(old, op)
	} else if old != nil {
		e.unname(old, op)
	}
	e.changeNode(n, op)
	e.changeName(to, n, op)
	e.changeName(from, left, op)
	return n, nil
}

func (e *Editor) setAttr(op *meta.Op, n *node) error {
	if op.Mask&meta.SetSize != 0 {
		if err := n.checkContent(op.Size, op.Size > 0); err != nil {
			return err
		}
		if err := e.truncate(n, op.Size); err != nil {
			return err
		}
	}
	a := e.changeNode(n, op)
	if op.Mask&meta.SetSize != 0 {
		a.Mtime = a.Ctime
	}
	if op.Mask&meta.SetMode != 0 {
		a.Mode = n.Cur.kind() | op.Mode&0o7777
	}
	if op.Mask&meta.SetGid != 0 {
		a.Gid = op.Gid
	}
	if op.Mask&meta.SetAtime != 0 {
		a.Atime = op.Atime
	}
	if op.Mask&meta.SetMtime != 0 {
		a.Mtime = op.Mtime
	}
	return nil
}

func (e *Editor) changeXattr(op *meta.Op, n *node) error {
	_, exists := n.Cur.Xattrs[op.Name]
	if err := op.JudgeXattr(exists, len(n.Cur.Xattrs)); err != nil {
		return err
	}
	mode, plain := op.PlainList(n.Cur.Attr.Mode)
	if a := e.changeNode(n, op); mode != 0 {
		a.Mode = mode
	}
	n.Cur.Xattrs = withXattr(n.Cur.Xattrs, op.Name, slices.Clone(op.Value), op.Kind == meta.OpSetXattr && !plain)
	return nil
}

// withXattr returns a copy of all in which name has a value, or is absent.
func withXattr(all map[string][]byte, name string, value []byte, present bool) map[string][]byte {
	out := map[string][]byte{}
	maps.Copy(out, all)
	if out[name] = value; !present {
		delete(out, name)
	}
	return out
}
