package nfs

import (
	"math"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/gateway/sharefs/sharefstest"
)

func (f *testFile) fallocate(st status, op opcode, offset, length uint64) {
	f.c.t.Helper()
	f.c.want(st, putFH(f.handle), encode(op, f.id, offset, length))
}

func TestHoles(t *testing.T) {
	t.Parallel()
	const page, size = 4096, 10 * 4096 // holes are whole pages
	r := newRig(t)
	c := r.serve(0).mount(2, "a")
	f := c.create("f")
	c.want(ok, putFH(f.handle), setAttr(anonymousState, attrMode, 0o4644))
	f.fallocate(ok, opAllocate, 0, size)
	equal(t, "mode", c.attr(f.handle, attrMode).Uint32(), 0o644)
	f.write(ok, 0, unstable, strings.Repeat("a", 3*page))
	f.fallocate(ok, opDeallocate, page, page)
	f.fallocate(ok, opDeallocate, 9*page, 5*size)
	f.fallocate(ok, opAllocate, 0, 50)
	f.write(ok, 5*page+10, unstable, "pending")

	check := func(f *testFile) {
		t.Helper()
		for _, s := range []struct {
			from uint64
			what int
			st   status
			at   uint64
		}{
			{5, contentData, ok, 5}, {5, contentHole, ok, page}, {page + 50, contentHole, ok, page + 50}, {page, contentData, ok, 2 * page},
			{3 * page, contentData, ok, 5 * page}, {5 * page, contentHole, ok, 6 * page}, {6 * page, contentData, errNXIO, 0},
			{size, contentHole, errNXIO, 0}, {math.MaxUint64, contentData, errNXIO, 0}, {0, 2, errUnionNotSupp, 0},
		} {
			reply := f.c.want(s.st, putFH(f.handle), encode(opSeek, f.id, s.from, s.what))
			if eof, at := reply.Bool(), reply.Uint64(); eof || at != s.at {
				t.Errorf("%+v: at %d, eof %v", s, at, eof)
			}
		}
		got, _ := f.read(ok, page-1, page+2)
		equal(t, "content", got, "a"+strings.Repeat("\x00", page)+"a")
		equal(t, "size", f.c.attr(f.handle, attrSize).Uint64(), size)
	}
	check(f)
	r.cluster.Snapshot(sharefstest.Root, "s")
	past := &testFile{c: c, handle: c.lookup(c.lookup(c.lookup(c.root, ".snapshot"), "s"), "f")}
	check(past)

	reader := c.open(ok, "reader", "f", accessRead, 0, existing)
	for _, op := range []opcode{opAllocate, opDeallocate} {
		f.fallocate(errInval, op, 0, 0)
		f.fallocate(errInval, op, 2, math.MaxUint64)
		f.fallocate(errFBig, op, 1, meta.MaxFile)
		reader.fallocate(errOpenMode, op, 0, 2000)
		past.fallocate(errROFS, op, 0, 2000)
		(&testFile{c: c, handle: c.root}).fallocate(errIsDir, op, 0, 1)
		c.uid = bob
		(&testFile{c: c, handle: f.handle}).fallocate(errAccess, op, 0, 2000)
		c.uid = alice
	}
	f = r.serve(1).mount(2, "b").create("f")
	check(f)

	f.write(ok, size-1, unstable, "z")
	reply := f.c.want(ok, putFH(f.handle), encode(opSeek, f.id, uint64(size-1), contentHole))
	equal(t, "the hole at the end", reply.Bool() && reply.Uint64() == size, true)
}

// Linux falls back to READ and WRITE only after NFS4ERR_NOTSUPP.
func TestOptionalOperationsAreRefused(t *testing.T) {
	inVersions(t, func(t *testing.T, _ *rig, _ *testServer, c *testClient) {
		for op := opAllocate; op <= opRemoveXattr+1; op++ {
			if c.minor < 2 || op > opRemoveXattr {
				c.want(errOpIllegal, putFH(c.root), encode(op))
			} else if _, offered := operations[op]; !offered {
				c.want(errNotSupp, putFH(c.root), encode(op))
			}
		}
		equal(t, "xattr_support", readBitmap(c.attr(c.root, attrSupported)).has(attrXattrSupport), c.minor == 2)
	})
}
