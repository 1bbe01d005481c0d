package nfs

import (
	"cmp"
	"slices"
	"syscall"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/gateway/nfs/xdr"
	"github.com/unum-os/unum/internal/gateway/share"
	"github.com/unum-os/unum/internal/gateway/sharefs"
)

// syncPause is the wait before another flush when a volume is unavailable.
const syncPause = 200 * time.Millisecond

// sync makes the changes of objects durable. verifier is the write verifier from before the changes: if it
// has changed since, they may be lost, and the client must send the request again.
func (c *compound) sync(verifier uint64, objects ...object) status {
	for _, o := range objects {
		err := o.view.Sync(c.ctx, o.id)
		if errs.Has(err, errs.IO) {
			// The first Sync of a file also reports earlier losses, which the verifier tells the client.
			err = o.view.Sync(c.ctx, o.id)
		}
		// A change that is still pending must not be sent again: its second execution could fail.
		for statusOf(err) == errDelay && c.ep.Files.Verifier() == verifier && clock.Sleep(c.ctx, syncPause) {
			err = o.view.Sync(c.ctx, o.id)
		}
		if c.ep.Files.Verifier() != verifier {
			return errDelay
		} else if err != nil {
			return c.status(err)
		}
	}
	return ok
}

// A dirChange is a change of one directory's names that is under way.
type dirChange struct {
	dir      object
	before   sharefs.File
	verifier uint64
}

// beginChange checks that name can be changed in dir, as far as the protocol is concerned.
func (c *compound) beginChange(dir object, name string) (dirChange, status) {
	if st := first(dir.inShare(errROFS), checkName(name)); st != ok {
		return dirChange{}, st
	}
	f, st := c.stat(dir)
	if st == ok && !f.IsDir() {
		st = errNotDir
	}
	return dirChange{dir, f, c.ep.Files.Verifier()}, st
}

// writeChange writes change_info4. It never fails, because the change has happened. Each change of a name adds one
// to the directory's version, so the server can tell whether this was the only one. The client then keeps its cache.
func (c *compound) writeChange(d dirChange) {
	after, st := c.stat(d.dir)
	c.w.Bool(st == ok && after.Version == d.before.Version+1)
	c.w.Uint64(d.before.Change())
	c.w.Uint64(after.Change())
}

// endChange makes a change durable and reports it.
func (c *compound) endChange(d dirChange) status {
	st := c.sync(d.verifier, d.dir)
	if st == ok {
		c.writeChange(d)
	}
	return st
}

// initialize gives a new object the attributes that its creation did not, and returns all that were set.
// An owner or group that the user may not choose does not undo the creation; the client sees it left out.
func (c *compound) initialize(o object, f sharefs.File, n newAttrs) (bitmap, status) {
	n.Mask &^= meta.SetMode
	if !f.IsRegular() || n.Size == 0 {
		n.Mask &^= meta.SetSize
	}
	if n.Uid == f.Uid {
		n.Mask &^= meta.SetUid
	}
	if n.Gid == f.Gid {
		n.Mask &^= meta.SetGid
	}
	st := c.apply(o, n)
	if st == errPerm && n.Mask&(meta.SetUid|meta.SetGid) != 0 {
		n.Mask &^= meta.SetUid | meta.SetGid
		return n.asked.minus(bitmapOf(attrOwner, attrGroup)), c.apply(o, n)
	}
	return n.asked, st
}

// creator returns the view that creates the file in dir.
func (n newAttrs) creator(dir object) *sharefs.View {
	return dir.view.WithUmask(func(sharefs.File) uint32 { return n.umask })
}

// modeOr returns the mode that the client asks for, or else fallback.
func (n newAttrs) modeOr(fallback uint32) uint32 {
	if n.Mask&meta.SetMode != 0 {
		return n.Mode
	}
	return fallback
}

func decodeCreate(r *xdr.Reader, minor uint32) action {
	kind, target := fileType(r.Uint32()), ""
	switch kind {
	case typeSymlink:
		target = readName(r)
	case typeBlock, typeCharacter:
		r.Uint64()
	}
	name, n := readName(r), readNewAttrs(r, minor)
	return func(c *compound) status {
		d, st := c.beginChange(c.current, name)
		if st = first(st, n.refusal); st != ok {
			return st
		}
		var f sharefs.File
		var err error
		switch view, dir := n.creator(d.dir), d.dir.id; kind {
		case typeDirectory:
			f, err = view.Mkdir(c.ctx, dir, name, n.modeOr(0o700))
		case typeSymlink:
			f, err = view.Symlink(c.ctx, dir, name, target)
		case typeFIFO:
			f, err = view.Mknod(c.ctx, dir, name, syscall.S_IFIFO|n.modeOr(0o600), 0)
		case typeSocket:
			f, err = view.Mknod(c.ctx, dir, name, syscall.S_IFSOCK|n.modeOr(0o600), 0)
		case typeBlock, typeCharacter:
			return errPerm
		default:
			return errBadType
		}
		if errs.Has(err, errs.Exists) {
			_, f, _ = c.child(name) // after a failure the error stands
		}
		if st := c.changed(d.verifier, err, errs.Exists, f.ID); st != ok {
			return st
		}
		c.current = d.dir.at(f.ID)
		set, st := c.initialize(c.current, f, n)
		if st = first(c.sync(d.verifier, c.current), st); st == ok {
			c.writeChange(d)
			set.write(c.w)
		}
		return st
	}
}

func (c *compound) remove(name string) status {
	d, st := c.beginChange(c.current, name)
	if st != ok {
		return st
	} else if st := c.changed(d.verifier, d.dir.view.Remove(c.ctx, d.dir.id, name), errs.NotFound, sharefs.ID{}); st != ok {
		return st
	}
	return c.endChange(d)
}

// sameShare refuses to link or rename from the saved object's share into another.
func (c *compound) sameShare() status {
	if st := first(c.saved.inShare(errXDev), c.current.inShare(errROFS)); st != ok {
		return st
	} else if c.saved.export.ID != c.current.export.ID {
		return errXDev
	}
	return ok
}

func (c *compound) link(name string) status {
	d, st := c.beginChange(c.current, name)
	if st = first(st, c.sameShare()); st != ok {
		return st
	}
	if st := c.changed(d.verifier, d.dir.view.Link(c.ctx, c.saved.id, d.dir.id, name), errs.Exists, sharefs.ID{}); st != ok {
		if f, st := c.stat(c.saved); st == ok && f.IsDir() {
			return errIsDir
		}
		return st
	}
	return c.endChange(d)
}

func decodeRename(r *xdr.Reader, _ uint32) action {
	name, newName := readName(r), readName(r)
	return func(c *compound) status {
		from, st := c.beginChange(c.saved, name)
		to, st2 := c.beginChange(c.current, newName)
		if st = first(st, st2, c.sameShare()); st != ok {
			return st
		}
		err := from.dir.view.Rename(c.ctx, from.dir.id, name, to.dir.id, newName, false)
		if st := c.changed(from.verifier, err, errs.NotFound, sharefs.ID{}); st != ok {
			return st
		}
		if st = c.sync(from.verifier, from.dir, to.dir); st == ok {
			c.writeChange(from)
			c.writeChange(to)
		}
		return st
	}
}

func (c *compound) readLink() status {
	wrongType := c.byVersion(errInval, errWrongType)
	if st := c.current.inShare(wrongType); st != ok {
		return st
	}
	target, err := c.current.view.Readlink(c.ctx, c.current.id)
	c.w.String(target)
	if st := c.status(err); st != errInval {
		return st
	}
	return wrongType
}

// shareCookie is a share's cookie and file ID in the pseudo root. Cookies 0, 1 and 2 are reserved.
func shareCookie(e *share.Export) uint64 { return e.ID>>2 + 3 }

// An emitter writes one directory entry, and reports whether there is room for more.
type emitter func(name string, cookie uint64, o object, f sharefs.File, want bitmap) bool

func decodeReadDir(r *xdr.Reader, _ uint32) action {
	cookie := r.Uint64()
	r.Uint64() // the cookie verifier, which is always zero because cookies stay valid
	r.Uint32() // dircount, a hint
	maxCount, want := r.Uint32(), readBitmap(r)
	return func(c *compound) status {
		switch {
		case !c.current.valid:
			return errNoFileHandle
		case cookie == 1 || cookie == 2 || cookie >= 1<<63:
			return errBadCookie
		case want.meets(writeOnly):
			return errInval
		}
		const trailer = 8 // the end of the list, and eof
		end := c.w.Len() + c.room(maxCount) - trailer
		c.w.Uint64(0)
		start, full, failure := c.w.Len(), false, ok
		emit := func(name string, next uint64, o object, f sharefs.File, want bitmap) bool {
			at := c.w.Len()
			c.w.Bool(true)
			c.w.Uint64(next)
			c.w.String(name)
			failure = c.writeAttrs(c.w, o, f, want)
			if full = c.w.Len() > end; full {
				c.w.Truncate(at)
			}
			return !full && failure == ok
		}
		list := c.listDirectory
		if c.current.export == nil {
			list = c.listShares
		}
		if st := list(cookie, want, emit); first(st, failure) != ok {
			return first(st, failure)
		} else if start > end || full && c.w.Len() == start {
			return errTooSmall
		}
		c.w.Bool(false)
		c.w.Bool(!full)
		return ok
	}
}

func (c *compound) listDirectory(cookie uint64, want bitmap, emit emitter) status {
	dir, start := c.current, c.w.Len()
	inodes := !want.within(entryAttrs)
	st := c.status(dir.view.List(c.ctx, dir.id, cookie, inodes, func(name string, next uint64, f sharefs.File) bool {
		return emit(name, next, dir.at(f.ID), f, want)
	}))
	if st == errAccess && inodes && c.w.Len() == start {
		// Without search permission the user may still read the names.
		return c.listDirectory(cookie, want.and(entryAttrs), emit)
	}
	return st
}

// listShares lists the pseudo root. A share that cannot be entered now appears without attributes.
func (c *compound) listShares(cookie uint64, want bitmap, emit emitter) status {
	exports := c.visible()
	slices.SortFunc(exports, func(a, b *share.Export) int { return cmp.Compare(a.ID, b.ID) })
	for _, e := range exports {
		if shareCookie(e) <= cookie {
			continue
		}
		root, _ := c.enter(e)
		f, st := c.stat(root)
		attrs := want
		if st != ok {
			root, attrs = object{export: e, id: e.Root}, want.and(bitmapOf(attrMountedOnFileID))
		}
		if !emit(e.Name, shareCookie(e), root, f, attrs) {
			break
		}
	}
	return ok
}
