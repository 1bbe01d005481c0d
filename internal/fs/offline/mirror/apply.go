package mirror

import (
	"maps"
	"math"
	"slices"
	"syscall"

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

// Apply makes a change in a disconnected Mirror, and returns the attributes of the node that it concerns. Inodes are
// IDs, and names presume none. OpWrite puts Value at Off, and raises the size to Size. The caller has checked permissions.
//
// A connected Mirror accepts only changes to removed files that are open here and unknown to the volume.
func (m *Mirror) Apply(op meta.Op) (meta.Attr, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if n := m.nodes[op.Ino]; !m.head.Disconnected && (n == nil || n.Remote != 0 || op.Parent != 0) {
		return meta.Attr{}, errs.NotFound.Err()
	}
	if err := m.authorize(&op); err != nil {
		return meta.Attr{}, err
	}
	n, err := m.apply(&op, 0)
	if err != nil {
		return meta.Attr{}, err
	}
	if setsPresentTime(&op) {
		n.Written = n.Cur.Attr.Mtime
	}
	m.repos.note(Link{op.Parent, op.Name}, n.name())
	return n.attr(), nil
}

// authorize refuses now what the volume would refuse later, such as a device or a set-ID bit.
func (m *Mirror) authorize(op *meta.Op) error {
	z := meta.Authorizer{
		User: m.cfg.Rights(),
		Attr: func(id ids.Inode) *meta.Attr {
			if n := m.nodes[id]; n != nil {
				return &n.Cur.Attr
			}
			return nil
		},
		Entry:   func(dir ids.Inode, name string) ids.Inode { return idOf(m.at(Link{dir, name})) },
		Permits: func(*meta.Attr, uint32) bool { return true }, // the caller has checked them
	}
	return z.Check(op)
}

// apply makes a change. created is the volume's number for the result of an OpCreate, if it has one.
func (m *Mirror) apply(op *meta.Op, created ids.Inode) (*node, error) {
	op.Time, m.changed = m.cfg.Now().UnixNano(), m.tick()
	switch op.Kind {
	case meta.OpCreate:
		return m.create(op, created)
	case meta.OpUnlink, meta.OpRmdir:
		return m.remove(op)
	case meta.OpRename:
		return m.rename(op)
	}
	n, err := m.use(op.Ino)
	if err != nil {
		return nil, err
	}
	switch op.Kind {
	case meta.OpLink:
		err = m.link(op, n)
	case meta.OpWrite, meta.OpPunch:
		err = m.changeContent(op, n)
	case meta.OpSetAttr:
		err = m.setAttr(op, n)
	case meta.OpSetXattr, meta.OpRemoveXattr:
		err = m.changeXattr(op, n)
	default:
		err = errs.NotSupported.Err()
	}
	return n, err
}

// changeNode records that a node is about to change.
func (m *Mirror) changeNode(n *node, op *meta.Op) *meta.Attr {
	m.pinBase(n)
	m.touch(n)
	a := &n.Cur.Attr
	a.Changed(op.Time)
	if op.Mask&meta.KillPriv != 0 {
		a.Mode = meta.ModeAfterWrite(a.Mode, a.Gid, m.cfg.Rights().KeepsSetgid)
	}
	return a
}

// changeName makes a name lead to n, or nowhere, and updates the directory's attributes.
func (m *Mirror) changeName(l Link, n *node, op *meta.Op) {
	a := &m.nodes[l.Dir].Cur.Attr
	if old := m.at(l); old != nil {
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
	m.changeEntry(l, n)
}

func (m *Mirror) checkAbsent(l Link) error {
	n, err := m.find(l)
	if n != nil {
		return errs.Exists.Err()
	}
	if err == nil && m.head.Disconnected {
		err = m.checkSpace(recordBytes)
	}
	return err
}

func (m *Mirror) create(op *meta.Op, remote ids.Inode) (*node, error) {
	l, named := Link{op.Parent, op.Name}, op.Flags&meta.CreateTmpfile == 0
	d, err := m.use(op.Parent)
	if err == nil && named {
		err = m.checkAbsent(l)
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
	n := m.add(remote, v)
	n.Complete, n.Kept = n.isDir(), d.Kept
	m.pinBase(n)
	m.touch(n)
	if named {
		m.changeName(l, n, op)
	}
	return n, nil
}

func (m *Mirror) link(op *meta.Op, n *node) error {
	l := Link{op.Parent, op.Name}
	switch err := m.checkAbsent(l); {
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
		n.Born = m.tick()
	}
	m.changeNode(n, op).Nlink++
	m.changeName(l, n, op)
	return nil
}

// existing returns the node of a name that is about to be moved or removed.
func (m *Mirror) existing(l Link) (*node, error) {
	n, err := m.find(l)
	switch {
	case err != nil:
		return nil, err
	case n == nil:
		return nil, errs.NotFound.Err()
	case m.foreign(n):
		return nil, errs.Busy.Err()
	}
	return n, nil
}

// foreign reports whether a node is the root of another volume.
func (m *Mirror) foreign(n *node) bool { return n.ID.Volume() != m.cfg.Volume }

func (m *Mirror) checkRemovable(n *node, dir bool) error {
	switch {
	case dir && !n.isDir():
		return errs.NotDir.Err()
	case !dir && n.isDir():
		return errs.IsDir.Err()
	case !dir || !m.head.Disconnected:
		return nil
	case len(n.entries) > 0:
		return errs.NotEmpty.Err()
	case !n.Complete:
		return MissError{n.ID}
	}
	return nil
}

// unname is called before a node loses a name permanently.
func (m *Mirror) unname(n *node, op *meta.Op) {
	a := m.changeNode(n, op)
	if a.Nlink = max(a.Nlink, uint32(len(n.names))) - 1; n.isDir() {
		a.Nlink = 0
		for name := range n.entries { // other nodes have removed them
			m.forgetEntry(Link{n.ID, name})
		}
	}
}

func (m *Mirror) remove(op *meta.Op) (*node, error) {
	l := Link{op.Parent, op.Name}
	n, err := m.existing(l)
	if err == nil {
		err = m.checkRemovable(n, op.Kind == meta.OpRmdir)
	}
	if err != nil {
		return nil, err
	}
	m.unname(n, op)
	m.changeName(l, nil, op)
	return n, nil
}

func (m *Mirror) rename(op *meta.Op) (*node, error) {
	from, to, exchange := Link{op.Parent, op.Name}, Link{op.ToParent, op.ToName}, op.Flags == meta.RenameExchange
	n, err := m.existing(from)
	if err != nil {
		return nil, err
	}
	old, err := m.find(to)
	if old != nil || exchange {
		old, err = m.existing(to)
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
	case m.within(m.nodes[to.Dir], n) || exchange && m.within(m.nodes[from.Dir], old):
		err = errs.Invalid.Err()
	case old != nil && !exchange:
		err = m.checkRemovable(old, n.isDir())
	}
	if err != nil {
		return nil, err
	}
	var left *node
	if exchange {
		left = old
		m.changeNode(old, op)
	} else if old != nil {
		m.unname(old, op)
	}
	m.changeNode(n, op)
	m.changeName(to, n, op)
	m.changeName(from, left, op)
	return n, nil
}

// checkContent refuses a change of content that would reach size.
func (n *node) checkContent(size uint64, needsOld bool) error {
	switch {
	case !n.isFile():
		return errs.Invalid.Err()
	case size > MaxFile:
		return errs.TooLarge.Err()
	case needsOld && n.Lost:
		return n.check()
	case needsOld && !n.cached():
		return MissError{n.ID}
	}
	return nil
}

func (m *Mirror) changeContent(op *meta.Op, n *node) (err error) {
	if op.Off == AtEnd {
		op.Off = n.Cur.Attr.Size
	}
	if err := n.checkContent(max(op.Size, op.Off+uint64(len(op.Value))), true); err != nil {
		return err
	}
	if op.Kind == meta.OpPunch {
		err = m.zero(n, op.Off, op.Off+op.Len)
	} else {
		err = m.write(n, op.Off, op.Value)
	}
	if err == nil && op.Size > n.Cur.Attr.Size {
		err = m.truncate(n, op.Size)
	}
	if err == nil {
		a := m.changeNode(n, op)
		a.Mtime = a.Ctime
	}
	return err
}

func (m *Mirror) setAttr(op *meta.Op, n *node) error {
	if op.Mask&meta.SetSize != 0 {
		if err := n.checkContent(op.Size, op.Size > 0); err != nil {
			return err
		}
		if err := m.truncate(n, op.Size); err != nil {
			return err
		}
	}
	a := m.changeNode(n, op)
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

func (m *Mirror) changeXattr(op *meta.Op, n *node) error {
	_, exists := n.Cur.Xattrs[op.Name]
	if err := op.JudgeXattr(exists, len(n.Cur.Xattrs)); err != nil {
		return err
	}
	mode, plain := op.PlainList(n.Cur.Attr.Mode)
	if a := m.changeNode(n, op); mode != 0 {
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
