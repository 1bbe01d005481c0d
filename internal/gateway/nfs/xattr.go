package nfs

import (
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"slices"
	"strings"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/gateway/nfs/oncrpc"
	"github.com/unum-os/unum/internal/gateway/nfs/xdr"
	"github.com/unum-os/unum/internal/gateway/sharefs"
)

// RFC 8276 carries only the user namespace. A key is an attribute's name without that prefix.

// The values of setxattr_option4.
const (
	setEither = iota
	setCreate
	setReplace
)

// The bits of ACCESS for extended attributes.
const (
	mayReadXattr  = 0x40
	mayWriteXattr = 0x80
	mayListXattrs = 0x100
)

// xattrAccess returns the bits of ACCESS that permissions grant. As on a node, listing needs none.
func xattrAccess(rwx uint32) uint32 {
	granted := uint32(mayListXattrs)
	if rwx&meta.MayRead != 0 {
		granted |= mayReadXattr
	}
	if rwx&meta.MayWrite != 0 {
		granted |= mayWriteXattr
	}
	return granted
}

func (c *compound) getXattr(key string) status {
	if st := c.current.inShare(errNoXattr); st != ok {
		return st
	}
	value, err := c.current.view.GetXattr(c.ctx, c.current.id, meta.UserXattrs+key)
	if c.room(uint32(len(value))) < len(value) {
		return c.tooBig
	}
	c.w.Opaque(value)
	return c.status(err)
}

func decodeSetXattr(r *xdr.Reader, _ uint32) action {
	how, key, value := r.Uint32(), readName(r), r.Opaque(oncrpc.MaxRecord)
	set := (*sharefs.View).SetXattr
	switch {
	case how > setReplace:
		return fail(errInval)
	case len(value) > meta.MaxXattr:
		return fail(errXattrTooBig)
	case how == setCreate:
		set = (*sharefs.View).CreateXattr
	case how == setReplace:
		set = (*sharefs.View).ReplaceXattr
	}
	return func(c *compound) status {
		return c.changeXattr(errs.Exists, func(o object) error { return set(o.view, c.ctx, o.id, meta.UserXattrs+key, value) })
	}
}

func (c *compound) removeXattr(key string) status {
	return c.changeXattr(errs.NoData, func(o object) error { return o.view.RemoveXattr(c.ctx, o.id, meta.UserXattrs+key) })
}

// changeXattr makes a change of the current object durably. A second execution would fail with class ifRepeated.
func (c *compound) changeXattr(ifRepeated errs.Class, change func(object) error) status {
	o, verifier := c.current, c.ep.Files.Verifier()
	before, st := c.stat(o)
	if st = first(st, o.inShare(errROFS)); st != ok {
		return st
	} else if st := c.changed(verifier, change(o), ifRepeated, sharefs.ID{}); st != ok {
		return st
	}
	after, _ := c.stat(o) // the change has happened in any case
	c.w.Bool(false)       // another client may have written in between
	c.w.Uint64(before.Change())
	c.w.Uint64(after.Change())
	return c.sync(verifier, o)
}

// A listedKey has a cookie that follows from the key alone, so that a listing survives changes and takeovers.
type listedKey struct {
	key    string
	cookie uint64
}

// keysAfter returns the keys of the current object that follow a cookie, in order.
func (c *compound) keysAfter(cookie uint64) (keys []listedKey, st status) {
	if c.current.export == nil {
		return nil, c.current.inShare(ok)
	}
	names, err := c.current.view.ListXattr(c.ctx, c.current.id)
	for _, name := range names {
		sum := sha256.Sum256([]byte(name))
		if next := binary.BigEndian.Uint64(sum[:]) | 1; next > cookie {
			keys = append(keys, listedKey{strings.TrimPrefix(name, meta.UserXattrs), next})
		}
	}
	slices.SortFunc(keys, func(a, b listedKey) int { return cmp.Compare(a.cookie, b.cookie) })
	return keys, c.status(err)
}

// firstKeySlack is how many bytes a single key may exceed the client's limit by. Older Linux clients underestimate
// the reply by that much, and would fail with ERANGE although the program's buffer is large enough.
const firstKeySlack = 4

func decodeListXattrs(r *xdr.Reader, _ uint32) action {
	cookie, maxCount := r.Uint64(), r.Uint32()
	return func(c *compound) status {
		keys, st := c.keysAfter(cookie)
		if st != ok {
			return st
		}
		const frame = 16 // bytes of the cookie, the number of keys, and eof
		var page xdr.Writer
		room, n := c.room(maxCount)-frame, 0
		for _, k := range keys {
			at := page.Len()
			if page.String(k.key); page.Len() > room && (n > 0 || page.Len() > room+firstKeySlack) {
				page.Truncate(at)
				break
			}
			cookie, n = k.cookie, n+1
		}
		if n == 0 && len(keys) > 0 {
			return errTooSmall
		}
		c.w.Uint64(cookie)
		c.w.Uint32(uint32(n))
		c.w.Fixed(page.Buf)
		c.w.Bool(n == len(keys))
		return ok
	}
}
