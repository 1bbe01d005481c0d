package nfs

import (
	"fmt"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/gateway/share"
)

func TestXattrs(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	r.share("frozen", func(s *share.Share) { s.ReadOnly = true })
	s := r.serve(0)
	c := s.mount(2, "a")
	handle := c.create("f").handle
	file, large := putFH(handle), strings.Repeat("v", meta.MaxXattr)
	set := func(how int, key, value string) raw { return encode(opSetXattr, how, key, value) }
	get, remove := encode(opGetXattr, "a"), encode(opRemoveXattr, "a")

	for _, op := range []raw{get, remove, set(setReplace, "a", "")} {
		c.want(errNoXattr, file, op)
		c.want(errNoFileHandle, op)
	}
	before := c.attr(handle, attrChange).Uint64()
	change := c.twice(s, file, set(setCreate, "a", ""))
	after := c.attr(handle, attrChange).Uint64()
	equal(t, "change_info4", string(change.Rest()), string(encode(false, before, after)))
	equal(t, "the change attribute grows", after > before, true)
	c.want(ok, file, set(setReplace, "a", large))
	c.want(errExist, file, set(setCreate, "a", ""))
	c.want(errXattrTooBig, file, set(setEither, "a", large+"v"))
	c.want(errNameTooLong, file, set(setEither, strings.Repeat("k", 251), ""))
	c.want(errInval, file, set(setEither, "", ""))
	c.want(errInval, file, set(setReplace+1, "a", ""))
	c.want(errROFS, encode(opPutRootFH), remove)
	c.want(errNoXattr, encode(opPutRootFH), get)
	c.want(errROFS, encode(opPutRootFH), encode(opLookup, "frozen"), set(setEither, "a", ""))
	equal(t, "the value", c.want(ok, file, get).String(maxIO) == large, true)
	view, f := r.direct(1, "f")
	equal(t, "the value on the other node", string(must(view.GetXattr(t.Context(), f.ID, "user.a"))) == large, true)

	for _, may := range []struct {
		mode, access int
		get, remove  status
	}{{0o600, 0x100, errAccess, errAccess}, {0o604, 0x140, ok, errAccess}, {0o602, 0x180, errAccess, ok}} {
		c.want(ok, file, setAttr(anonymousState, attrMode, may.mode))
		c.uid = bob
		equal(t, "ACCESS", string(c.want(ok, file, encode(opAccess, 0x1c0)).Rest()), string(encode(0x1c0, may.access)))
		c.want(may.get, file, get)
		c.want(may.remove, file, remove)
		c.uid = alice
	}
	c.want(errNoXattr, file, get)
}

// Each listed attribute is removed before the next page, which would make positions skip others.
func TestXattrsAreListedInPages(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	c := r.serve(0).mount(2, "a")
	file := putFH(c.create("f").handle)
	_, f := r.direct(0, "f")
	must(0, r.cluster.Nodes[0].Files.SetXattr(t.Context(), f.ID.Inode, "trusted.hidden", nil, false))
	for i := range 9 {
		c.want(ok, file, encode(opSetXattr, setEither, fmt.Sprint("key", i), ""))
	}
	c.want(errTooSmall, file, encode(opListXattrs, uint64(0), 19))
	equal(t, "bytes for a client that asks for too few", len(c.want(ok, file, encode(opListXattrs, uint64(0), 20)).Rest()), 24)
	var pages []uint32
	for cookie, eof := uint64(0), false; !eof; {
		reply := c.want(ok, file, encode(opListXattrs, cookie, 32))
		cookie = reply.Uint64()
		n := reply.Uint32()
		for range n {
			c.want(ok, file, encode(opRemoveXattr, reply.String(maxOpaque)))
		}
		pages, eof = append(pages, n), reply.Bool()
	}
	equal(t, "keys of the pages", fmt.Sprint(pages), "[2 2 2 2 1]")
	for _, object := range []raw{file, encode(opPutRootFH)} {
		equal(t, "an empty list", string(c.want(ok, object, encode(opListXattrs, uint64(0), 16)).Rest()), string(encode(uint64(0), 0, true)))
	}
}
