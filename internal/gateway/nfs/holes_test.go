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
	r := newRig(t)
	c := r.serve(0).mount(2, "a")
	f := c.create("f")
	c.want(ok, putFH(f.handle), setAttr(anonymousState, attrMode, 0o4644))
	f.fallocate(ok, opAllocate, 0, 1000)
	equal(t, "mode", c.attr(f.handle, attrMode).Uint32(), 0o644)
	f.write(ok, 0, unstable, strings.Repeat("a", 300))
	f.fallocate(ok, opDeallocate, 100, 100)
	f.fallocate(ok, opDeallocate, 900, 5000)
	f.fallocate(ok, opAllocate, 0, 50)
	f.write(ok, 500, unstable, "pending")

	check := func(f *testFile) {
		t.Helper()
		for _, s := range []struct {
			from uint64
			what int
			st   status
			at   uint64
		}{
			{5, contentData, ok, 5}, {5, contentHole, ok, 100}, {150, contentHole, ok, 150}, {100, contentData, ok, 200},
			{300, contentData, ok, 500}, {500, contentHole, ok, 507}, {507, contentData, errNXIO, 0},
			{1000, contentHole, errNXIO, 0}, {math.MaxUint64, contentData, errNXIO, 0}, {0, 2, errUnionNotSupp, 0},
		} {
			reply := f.c.want(s.st, putFH(f.handle), encode(opSeek, f.id, s.from, s.what))
			if eof, at := reply.Bool(), reply.Uint64(); eof || at != s.at {
				t.Errorf("%+v: at %d, eof %v", s, at, eof)
			}
		}
		got, _ := f.read(ok, 99, 102)
		equal(t, "content", got, "a"+strings.Repeat("\x00", 100)+"a")
		equal(t, "size", f.c.attr(f.handle, attrSize).Uint64(), 1000)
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

	f.write(ok, 999, unstable, "z")
	reply := f.c.want(ok, putFH(f.handle), encode(opSeek, f.id, uint64(999), contentHole))
	equal(t, "the hole at the end", reply.Bool() && reply.Uint64() == 1000, true)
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
