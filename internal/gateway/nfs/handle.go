package nfs

import (
	"encoding/binary"
	"slices"
	"strings"
	"syscall"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/gateway/nfs/oncrpc"
	"github.com/unum-os/unum/internal/gateway/nfs/xdr"
	"github.com/unum-os/unum/internal/gateway/share"
	"github.com/unum-os/unum/internal/gateway/sharefs"
)

// A handle starts with its kind. That of a file goes on with the share's ID and the handle of package sharefs.
// Clients keep handles across upgrades, so this is a stored format.
const (
	handlePseudoRoot = iota + 1
	handleFile
)

const (
	maxHandle    = 128   // bytes (NFS4_FHSIZE)
	handleHeader = 1 + 8 // bytes of a file's handle before that of package sharefs
	nobody       = 65534 // the user and group of root after squashing, and of callers without a credential
)

// An object is what a handle names, as the request's user sees it.
type object struct {
	valid  bool
	export *share.Export // nil for the pseudo root
	view   *sharefs.View
	id     sharefs.ID
	state  stateID // the current stateid of version 4.1
}

var pseudoRoot = object{valid: true}

// at returns another object of the same share.
func (o object) at(id sharefs.ID) object {
	return object{valid: true, export: o.export, view: o.view, id: id}
}

func (o object) handle() []byte {
	if o.export == nil {
		return []byte{handlePseudoRoot, 0, 0, 0}
	}
	h := append(make([]byte, 0, maxHandle), handleFile)
	return append(binary.BigEndian.AppendUint64(h, o.export.ID), o.export.FS.Handle(o.id)...)
}

// inShare returns ok if o is in a share, and otherwise the operation's error for the pseudo root.
func (o object) inShare(atPseudoRoot status) status {
	if !o.valid {
		return errNoFileHandle
	} else if o.export == nil {
		return atPseudoRoot
	}
	return ok
}

// enter returns the root of a share, if the request may use it. It is the only way into a share.
func (c *compound) enter(e *share.Export) (object, status) {
	if st := admits(e, c.call.Peer); st != ok {
		return object{}, c.refuse(st)
	}
	squash := func(id uint32) uint32 {
		if id == 0 && !e.NoRootSquash || id == 1<<32-1 {
			return nobody
		}
		return id
	}
	cred := c.call.Credential
	if cred.Flavor != oncrpc.AuthSys {
		cred = oncrpc.Credential{UID: nobody, GID: nobody}
	}
	groups := make([]uint32, len(cred.Groups))
	for i, g := range cred.Groups {
		groups[i] = squash(g)
	}
	who := c.ep.User(squash(cred.UID), squash(cred.GID), groups)
	return object{valid: true, export: e, view: e.FS.As(who), id: e.Root}, ok
}

// refuse logs why a peer is not admitted, because clients only say "access denied".
func (c *compound) refuse(st status) status {
	switch st {
	case errAccess:
		c.complain("refused an NFS client whose address is not allowed", "client", c.call.Peer)
	case errPerm:
		c.complain("refused an NFS client whose source port is not reserved", "client", c.call.Peer)
	}
	return st
}

// visible returns the shares in the pseudo root.
func (c *compound) visible() []*share.Export {
	return slices.DeleteFunc(slices.Clone(c.ep.Exports()), func(e *share.Export) bool {
		st := admits(e, c.call.Peer)
		return st != ok && st != errPerm
	})
}

func (c *compound) putRootFH() status {
	c.current = pseudoRoot
	return c.refuse(c.admitsAny(c.call.Peer))
}

func decodePutFH(r *xdr.Reader, _ uint32) action {
	h := r.Opaque(maxHandle)
	return func(c *compound) status {
		if slices.Equal(h, pseudoRoot.handle()) {
			return c.putRootFH()
		} else if len(h) <= handleHeader || h[0] != handleFile {
			return errBadHandle
		}
		e := c.export(binary.BigEndian.Uint64(h[1:]))
		if e == nil {
			return errStale
		}
		root, st := c.enter(e)
		if st != ok {
			return st
		}
		id, err := root.export.FS.ParseHandle(h[handleHeader:])
		if err != nil {
			return errBadHandle
		}
		c.current = root.at(id)
		return ok
	}
}

func (c *compound) getFH() status {
	if !c.current.valid {
		return errNoFileHandle
	}
	c.w.Opaque(c.current.handle())
	return ok
}

func (c *compound) saveFH() status {
	c.saved = c.current
	return c.current.inShare(ok)
}

func (c *compound) restoreFH() status {
	if !c.saved.valid {
		return c.byVersion(errRestoreFH, errNoFileHandle)
	}
	c.current = c.saved
	return ok
}

// stat returns an object's attributes.
func (c *compound) stat(o object) (sharefs.File, status) {
	if !o.valid {
		return sharefs.File{}, errNoFileHandle
	} else if o.export == nil {
		t := c.started.UnixNano()
		return sharefs.File{Attr: meta.Attr{Mode: syscall.S_IFDIR | 0o555, Nlink: 2, Atime: t, Mtime: t, Ctime: t}}, ok
	}
	f, err := o.view.Stat(c.ctx, o.id)
	if errs.Has(err, errs.Stale) {
		// A removed file lives on while it is open. Linux could not even close it otherwise, because it sends
		// GETATTR before CLOSE.
		if op := c.borrowAny(o.key()); op != nil {
			defer op.users.Done()
			f, err = op.locker.Stat(c.ctx)
		}
	}
	return f, c.status(err)
}

// checkName accepts any bytes that Linux accepts, whether or not they are UTF-8.
func checkName(name string) status {
	switch {
	case name == "":
		return errInval
	case len(name) > meta.MaxName:
		return errNameTooLong
	case name == "." || name == ".." || strings.ContainsAny(name, "/\x00"):
		return errBadName
	}
	return ok
}

// child looks a name up in the current directory.
func (c *compound) child(name string) (object, sharefs.File, status) {
	dir := c.current
	if st := first(dir.inShare(ok), checkName(name)); st != ok {
		return object{}, sharefs.File{}, st
	}
	if dir.export != nil {
		f, err := dir.view.Lookup(c.ctx, dir.id, name)
		return dir.at(f.ID), f, c.dirStatus(err)
	}
	for _, e := range c.visible() {
		if e.Name == name {
			root, st := c.enter(e)
			if st != ok {
				return object{}, sharefs.File{}, st
			}
			f, st := c.stat(root)
			return root, f, st
		}
	}
	return object{}, sharefs.File{}, errNoEnt
}

// dirStatus is like status, but tells a symbolic link from other current objects that are not directories.
func (c *compound) dirStatus(err error) status {
	if errs.Has(err, errs.NotDir) {
		if f, st := c.stat(c.current); st == ok && f.IsSymlink() {
			return errSymlink
		}
	}
	return c.status(err)
}

// first returns the first status that is an error.
func first(all ...status) status {
	for _, st := range all {
		if st != ok {
			return st
		}
	}
	return ok
}

func (c *compound) lookup(name string) (st status) {
	c.current, _, st = c.child(name)
	return st
}

func (c *compound) lookupParent() status {
	dir := c.current
	if st := dir.inShare(errNoEnt); st != ok {
		return st
	} else if dir.id == dir.export.Root {
		c.current = pseudoRoot
		return ok
	}
	f, err := dir.view.Parent(c.ctx, dir.id)
	if err != nil {
		return c.dirStatus(err)
	}
	c.current = dir.at(f.ID)
	return ok
}

func (c *compound) secInfo(name string) status {
	_, _, st := c.child(name)
	return first(st, c.flavors())
}

func decodeSecInfoNoName(r *xdr.Reader, _ uint32) action {
	ofParent := r.Bool()
	return func(c *compound) status {
		st := c.current.inShare(ok)
		if ofParent {
			st = c.lookupParent()
		}
		return first(st, c.flavors())
	}
}

// flavors writes the result of SECINFO, which in version 4.1 consumes the current handle.
func (c *compound) flavors() status {
	c.w.Uint32(1, uint32(oncrpc.AuthSys))
	if c.minor > 0 {
		c.current = object{}
	}
	return ok
}

func decodeAccess(r *xdr.Reader, _ uint32) action {
	asked := r.Uint32()
	return func(c *compound) status {
		f, st := c.stat(c.current)
		if st != ok {
			return st
		}
		rwx := f.Mode & 0o7
		if c.current.export != nil {
			var err error
			if rwx, err = c.current.view.Access(c.ctx, c.current.id); err != nil {
				return c.status(err)
			}
		}
		// The permissions that the bits READ, LOOKUP, MODIFY, EXTEND, DELETE and EXECUTE need, or 0 if one does not apply.
		needs := [...]uint32{0o4, 0, 0o2, 0o2, 0, 0o1}
		if f.IsDir() {
			needs = [...]uint32{0o4, 0o1, 0o3, 0o3, 0o3, 0}
		}
		var supported, granted uint32
		for i, need := range needs {
			if bit := asked & (1 << i); need != 0 {
				supported |= bit
				if rwx&need == need {
					granted |= bit
				}
			}
		}
		if c.minor > 1 {
			supported |= asked & xattrAccess(0o7)
			granted |= asked & xattrAccess(rwx)
		}
		c.w.Uint32(supported, granted)
		return ok
	}
}
