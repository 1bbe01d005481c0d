package nfs

import (
	"math"
	"strconv"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/vfs"
	"github.com/unum-os/unum/internal/gateway/nfs/oncrpc"
	"github.com/unum-os/unum/internal/gateway/nfs/xdr"
	"github.com/unum-os/unum/internal/gateway/sharefs"
)

// newAttrs are attributes that a client wants to set.
type newAttrs struct {
	vfs.SetAttr
	now     uint32 // the bits of Mask whose time is the server's
	umask   uint32 // of the program that creates the file, unless the client has applied it
	asked   bitmap
	refusal status // why they cannot be set on any file
}

func readNewAttrs(r *xdr.Reader, minor uint32) newAttrs {
	n := newAttrs{asked: readBitmap(r)}
	values := xdr.NewReader(r.Opaque(oncrpc.MaxRecord))
	if !n.asked.within(supported[minor]) {
		n.refusal = errAttrNotSupp
	} else if !n.asked.within(writable) || n.asked.has(attrMode) && n.asked.has(attrModeUmask) {
		n.refusal = errInval
	} else {
		for a := range n.asked.all {
			n.refusal = first(n.refusal, n.read(values, a))
		}
		if values.Failed() || len(values.Rest()) > 0 {
			n.refusal = errBadXDR
		}
	}
	return n
}

func (n *newAttrs) read(r *xdr.Reader, a attribute) (st status) {
	switch a {
	case attrSize:
		n.Mask |= meta.SetSize
		if n.Size = r.Uint64(); n.Size > meta.MaxFile {
			st = errFBig
		}
	case attrMode:
		n.Mask |= meta.SetMode
		n.Mode = r.Uint32() & 0o7777
	case attrModeUmask:
		n.Mask |= meta.SetMode
		if n.Mode, n.umask = r.Uint32()&0o7777, r.Uint32(); n.umask&^0o777 != 0 {
			st = errInval
		}
	case attrOwner:
		n.Mask |= meta.SetUid
		n.Uid, st = readID(r)
	case attrGroup:
		n.Mask |= meta.SetGid
		n.Gid, st = readID(r)
	case attrAccessTimeSet:
		n.Atime, st = n.readTime(r, meta.SetAtime)
	case attrModifyTimeSet:
		n.Mtime, st = n.readTime(r, meta.SetMtime)
	}
	return st
}

// readID reads a user or a group. Only numbers are accepted, as they are in the credential.
func readID(r *xdr.Reader) (uint32, status) {
	id, err := strconv.ParseUint(r.String(maxOpaque), 10, 32)
	if err != nil || id == math.MaxUint32 {
		return 0, errBadOwner
	}
	return uint32(id), ok
}

// readTime reads a time, and limits it to the years that the file system can store, as Linux does.
func (n *newAttrs) readTime(r *xdr.Reader, bit uint32) (int64, status) {
	const second = int64(time.Second)
	n.Mask |= bit
	if ofClient := r.Bool(); !ofClient {
		n.now |= bit
		return clock.Cluster().UnixNano(), ok
	}
	sec, nsec := int64(r.Uint64()), int64(r.Uint32())
	if nsec >= second {
		return 0, errInval
	}
	return min(max(sec, math.MinInt64/second), math.MaxInt64/second-1)*second + nsec, ok
}

// apply sets the attributes of o, without making them durable.
func (c *compound) apply(o object, n newAttrs) status {
	if n.Mask == 0 {
		return ok
	}
	_, err := o.view.SetAttr(c.ctx, o.id, n.SetAttr, n.now&n.Mask)
	return c.status(err)
}

func decodeSetAttr(r *xdr.Reader, minor uint32) action {
	id, n := readStateID(r), readNewAttrs(r, minor)
	if n.asked.has(attrModeUmask) { // it is only for new files
		n.refusal = first(n.refusal, errInval)
	}
	return func(c *compound) status {
		if st := first(c.current.inShare(errROFS), n.refusal); st != ok {
			return st
		}
		verifier := c.ep.Files.Verifier()
		if n.Mask&meta.SetSize != 0 {
			// An open file may be truncated whatever its mode is now. That sets its modification time too.
			st := c.withFile(id, accessWrite, func(f *sharefs.OpenFile) error { return f.Truncate(c.ctx, int64(n.Size)) })
			if st != ok {
				return st
			}
			n.Mask &^= meta.SetSize | n.now&meta.SetMtime
		}
		if st := c.apply(c.current, n); st != ok {
			return st
		}
		n.asked.write(c.w)
		return c.sync(verifier, c.current)
	}
}
