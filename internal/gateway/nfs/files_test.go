package nfs

import (
	"fmt"
	"math"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/gateway/nfs/oncrpc"
	"github.com/unum-os/unum/internal/gateway/nfs/xdr"
	"github.com/unum-os/unum/internal/gateway/share"
	"github.com/unum-os/unum/internal/gateway/sharefs"
)

func mkdir(name string, mode int) raw {
	return encode(opCreate, typeDirectory, name, attrs(attrMode, mode))
}

func setAttr(id stateID, a attribute, value ...any) raw {
	return encode(opSetAttr, id, attrs(a, value...))
}

func TestReadAndWrite(t *testing.T) {
	inVersions(t, func(t *testing.T, r *rig, _ *testServer, c *testClient) {
		f, data := c.create("f"), strings.Repeat("0123456789abcdef", maxIO/16)
		change := c.attr(f.handle, attrChange).Uint64()
		verifier := f.write(ok, 0, unstable, data)
		if c.attr(f.handle, attrChange).Uint64() <= change {
			t.Error("a write did not raise the change attribute")
		}
		equal(t, "verifier of COMMIT", c.want(ok, putFH(f.handle), encode(opCommit, uint64(0), 0)).Uint64(), verifier)
		f.write(ok, maxIO, dataSync, "end")
		_, seen := r.direct(1, "f")
		equal(t, "size on the other node", seen.Size, maxIO+3)

		if got, eof := f.read(ok, 0, math.MaxUint32); got != data || eof {
			t.Errorf("read %d bytes, eof %v", len(got), eof)
		}
		for offset, want := range map[uint64]string{maxIO: "end", maxIO + 2: "d", maxIO + 3: "", math.MaxUint64: ""} {
			if got, eof := f.read(ok, offset, 3); got != want || !eof {
				t.Errorf("at %d: %q, eof %v", offset, got, eof)
			}
		}
		f.write(ok, 3*maxIO, unstable, "x")
		if got, _ := f.read(ok, 2*maxIO, maxIO); got != string(make([]byte, maxIO)) {
			t.Error("a hole shows the old content of a buffer")
		}
		f.write(errFBig, math.MaxUint64-1, unstable, "beyond")
		c.want(errIsDir, putFH(c.root), encode(opRead, anonymousState, uint64(0), 1))

		// An open file stays usable when it loses its permissions and its name.
		c.want(ok, putFH(f.handle), setAttr(anonymousState, attrMode, 0))
		c.want(ok, putFH(f.handle), setAttr(f.id, attrSize, uint64(4)))
		c.want(ok, putFH(c.root), encode(opRemove, "f"))
		got, _ := f.read(ok, 0, 100)
		equal(t, "content", got, "0123")
	})
}

func TestNames(t *testing.T) {
	inVersions(t, func(t *testing.T, r *rig, _ *testServer, c *testClient) {
		const odd = "\xff\xfe<b>\n..x"
		f := c.create(odd)
		r.direct(1, odd)
		c.want(ok, putFH(c.root), mkdir("d", 0o755))
		dir := c.lookup(c.root, "d")
		c.want(ok, putFH(f.handle), encode(opSaveFH), putFH(dir), encode(opLink, "link"))
		equal(t, "links", c.attr(f.handle, attrNumLinks).Uint32(), 2)
		c.want(ok, putFH(c.root), encode(opSaveFH), putFH(dir), encode(opRename, odd, odd+"2"))
		equal(t, "handle after a rename", c.lookup(dir, odd+"2"), f.handle)
		c.want(ok, putFH(dir), encode(opCreate, typeSymlink, "../../\xff", "sym", attrs(attrMode, 0o777)))
		link := c.lookup(dir, "sym")
		equal(t, "target", c.want(ok, putFH(link), encode(opReadLink)).String(100), "../../\xff")
		c.want(ok, putFH(dir), encode(opCreate, typeFIFO, "pipe", noAttrs))
		equal(t, "type", fileType(c.attr(c.lookup(dir, "pipe"), attrType).Uint32()), typeFIFO)
		names, _, _ := c.list(dir, 0, 4096, bitmapOf(attrSize))
		slices.Sort(names)
		equal(t, "listing", strings.Join(names, "|"), "link|pipe|sym|"+odd+"2")

		for name, want := range map[string]status{"": errInval, ".": errBadName, "..": errBadName, "../x": errBadName, "a\x00": errBadName, strings.Repeat("n", 256): errNameTooLong} {
			c.want(want, putFH(dir), encode(opLookup, name))
			c.want(want, putFH(dir), mkdir(name, 0o755))
			c.want(want, putFH(dir), encode(opRemove, name))
			c.open(want, "owner", name, accessRead, 0, unchecked(0o644))
		}
		c.want(errSymlink, putFH(link), encode(opLookup, "x"))
		c.want(errNotDir, putFH(f.handle), encode(opLookup, "x"))
		c.want(errPerm, putFH(dir), encode(opCreate, typeBlock, 8, 0, "disk", noAttrs))
		c.want(errNotEmpty, putFH(c.root), encode(opRemove, "d"))
		c.open(errIsDir, "owner", "d", accessRead, 0, unchecked(0o644))
		c.want(errSymlink, putFH(dir), c.openOp("owner", accessRead, 0, unchecked(0o644), byName("sym")))
		equal(t, "parent", c.handle(putFH(dir), encode(opLookupP)), c.root)
		equal(t, "parent of the share", c.handle(putFH(c.root), encode(opLookupP)), c.handle(encode(opPutRootFH)))

		pipe := c.lookup(dir, "pipe")
		c.want(ok, putFH(dir), encode(opRemove, "pipe"))
		c.want(ok, putFH(c.root), mkdir("gone", 0o755))
		gone := c.lookup(c.root, "gone")
		c.want(ok, putFH(c.root), encode(opRemove, "gone"))
		c.want(errStale, putFH(pipe), encode(opGetAttr, bitmapOf(attrSize)))
		c.want(errStale, putFH(gone), mkdir("x", 0o755))
	})
}

func TestChangeInfo(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	s := r.serve(0)
	c := s.mount(1, "a")
	for _, op := range []raw{mkdir("d", 0o755), encode(opRename, "d", "e"), encode(opRemove, "e")} {
		before := c.attr(c.root, attrChange).Uint64()
		got := c.want(ok, putFH(c.root), encode(opSaveFH), op).Fixed(20)
		equal(t, "change info", string(got), string(encode(true, before, c.attr(c.root, attrChange).Uint64())))
	}

	view, dir := r.direct(0, "")
	other, _ := r.direct(1, "")
	request := &compound{server: s.server, ctx: t.Context(), w: new(xdr.Writer)}
	d, _ := request.beginChange(object{valid: true, export: s.ep.Exports()[0], view: view, id: dir.ID}, "ours")
	must(view.Mkdir(t.Context(), dir.ID, "ours", 0o755))
	must(other.Mkdir(t.Context(), dir.ID, "theirs", 0o755))
	request.writeChange(d)
	equal(t, "atomic beside another change", xdr.NewReader(request.w.Buf).Bool(), false)
}

func TestAttributes(t *testing.T) {
	inVersions(t, func(t *testing.T, _ *rig, _ *testServer, c *testClient) {
		f := c.create("f")
		for _, h := range []string{f.handle, c.handle(encode(opPutRootFH))} {
			for a := range readBitmap(c.attr(h, attrSupported)).minus(writeOnly).all {
				if len(c.attr(h, a).Rest()) == 0 {
					t.Errorf("attribute %d has no value", a)
				}
			}
		}
		equal(t, "owner", c.attr(f.handle, attrOwner).String(10), "1000")
		equal(t, "lease", c.attr(f.handle, attrLeaseTime).Uint32(), 15)

		before1970 := encode(uint64(math.MaxUint64), 5)
		c.want(ok, putFH(f.handle), setAttr(anonymousState, attrModifyTimeSet, true, before1970))
		equal(t, "time", string(c.attr(f.handle, attrModifyTime).Rest()), string(before1970))
		c.want(ok, putFH(f.handle), encode(opVerify, attrs(attrModifyTime, before1970)))
		c.want(errSame, putFH(f.handle), encode(opNVerify, attrs(attrMode, 0o666)))
		c.want(errNotSame, putFH(f.handle), encode(opVerify, attrs(attrMode, 0o644)))
		for want, op := range map[status]raw{
			errBadOwner:    setAttr(anonymousState, attrOwner, "root@example.org"),
			errPerm:        setAttr(anonymousState, attrOwner, "0"),
			errInval:       setAttr(anonymousState, attrFileID, uint64(1)),
			errAttrNotSupp: setAttr(anonymousState, 12, 0), // an ACL
			errBadXDR:      setAttr(anonymousState, attrMode, 0, 0),
			errFBig:        setAttr(anonymousState, attrSize, uint64(1<<63)),
		} {
			equal(t, "attributes set", string(c.want(want, putFH(f.handle), op).Rest()), string(encode(0)))
		}
	})
}

func TestUmaskYieldsToADefaultACL(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	s := r.serve(0)
	for minor, want := range map[uint32]bool{1: false, 2: true} {
		c := s.mount(minor, fmt.Sprint("client", minor))
		for _, a := range []attribute{attrSupported, attrExclusiveCreate} {
			r.unfinalized.Store(true)
			equal(t, "announced beside the previous release", readBitmap(c.attr(c.root, a)).has(attrModeUmask), false)
			r.unfinalized.Store(false)
			equal(t, "announced", readBitmap(c.attr(c.root, a)).has(attrModeUmask), want)
		}
	}
	c := s.mount(2, "a")
	create := func(name string, dirMode, fileMode uint32) {
		t.Helper()
		c.want(ok, putFH(c.root), encode(opCreate, typeDirectory, name, attrs(attrModeUmask, 0o777, 0o027)))
		equal(t, "mode of a directory", c.attr(c.lookup(c.root, name), attrMode).Uint32(), dirMode)
		f := c.open(ok, "owner", name+".txt", accessBoth, 0, encode(true, createExclusive41, uint64(1), attrs(attrModeUmask, 0o666, 0o027)))
		equal(t, "mode of a file", c.attr(f.handle, attrMode).Uint32(), fileMode)
	}
	create("plain", 0o750, 0o640)
	_, dir := r.direct(0, "")
	r.cluster.GrantByDefault(dir.ID, bob)
	create("team", 0o770, 0o660)
	c.want(errInval, putFH(c.root), setAttr(anonymousState, attrModeUmask, 0o777, 0))
	c.want(errInval, putFH(c.root), encode(opCreate, typeDirectory, "both", bitmapOf(attrMode, attrModeUmask), string(encode(0o777, 0o777, 0))))
}

func TestPermissions(t *testing.T) {
	inVersions(t, func(t *testing.T, r *rig, _ *testServer, c *testClient) {
		secret := c.open(ok, "owner", "secret", accessBoth, 0, unchecked(0o400))
		secret.write(ok, 0, unstable, "its creator may write it")
		c.open(errAccess, "other", "secret", accessWrite, 0, existing)
		c.open(ok, "owner", "program", accessWrite, 0, unchecked(0o711))
		c.want(ok, putFH(c.root), mkdir("unsearchable", 0o744))
		dir := c.lookup(c.root, "unsearchable")
		c.want(ok, putFH(dir), mkdir("inside", 0o777))

		for _, c.uid = range []uint32{bob, 0} {
			c.open(errAccess, "other", "secret", accessRead, 0, existing)
			c.open(ok, "other", "program", accessRead, 0, existing)
			c.want(errAccess, putFH(secret.handle), encode(opRead, bypassState, uint64(0), 1))
			c.want(errAccess, putFH(secret.handle), setAttr(anonymousState, attrSize, uint64(0)))
			c.want(errPerm, putFH(secret.handle), setAttr(anonymousState, attrMode, 0o666))
			c.want(errAccess, putFH(dir), encode(opLookup, "inside"))
			equal(t, "ACCESS", string(c.want(ok, putFH(dir), encode(opAccess, 0x3f)).Rest()), string(encode(0x1f, 0x1)))
			page := c.want(ok, putFH(dir), encode(opReadDir, uint64(0), uint64(0), 4096, 4096, bitmapOf(attrFileHandle)))
			if _, _, _, name := page.Uint64(), page.Bool(), page.Uint64(), page.String(255); name != "inside" || readBitmap(page).has(attrFileHandle) {
				t.Errorf("listed %q, or its handle", name)
			}
		}
		squashed := c.open(ok, "root", "root's", accessBoth, 0, unchecked(0o644))
		equal(t, "owner of root's file", c.attr(squashed.handle, attrOwner).String(10), "65534")
		equal(t, "group of root's file", c.attr(squashed.handle, attrGroup).String(10), "65534")

		root := (*r.exports[0].Load())[0].Root
		r.share("trusting", func(s *share.Share) { s.Root, s.NoRootSquash = root, true })
		r.share("readonly", func(s *share.Share) { s.Root, s.NoRootSquash, s.ReadOnly = root, true, true })
		writable := c.root
		c.root = c.handle(encode(opPutRootFH), encode(opLookup, "trusting"))
		c.open(ok, "root", "secret", accessBoth, 0, existing)
		c.want(errXDev, putFH(c.root), encode(opSaveFH), putFH(writable), encode(opRename, "secret", "x"))
		c.root = c.handle(encode(opPutRootFH), encode(opLookup, "readonly"))
		c.open(errROFS, "root", "secret", accessWrite, 0, existing)
		c.want(errROFS, putFH(c.root), encode(opRemove, "secret"))
		c.want(errROFS, encode(opPutRootFH), mkdir("x", 0o755))
		secret.handle = c.lookup(c.root, "secret")
		secret.write(errBadStateID, 0, unstable, "with the stateid of another share")
	})
}

func TestAdmission(t *testing.T) {
	inVersions(t, func(t *testing.T, r *rig, s *testServer, c *testClient) {
		r.share("second", func(s *share.Share) { s.Allow = []netip.Prefix{netip.MustParsePrefix("127.0.0.2/32")} })
		r.share("reserved", func(s *share.Share) { s.AnyPort = false })
		r.share("bucket", func(s *share.Share) { s.NFS, s.S3 = false, true })
		top := c.handle(encode(opPutRootFH))
		var names []string
		for cookie, eof := uint64(0), false; !eof; {
			var page []string
			page, cookie, eof = c.list(top, cookie, 70, bitmapOf(attrSize))
			names = append(names, page...)
		}
		slices.Sort(names)
		equal(t, "shares", fmt.Sprint(names), "[reserved s]")
		c.want(errNoEnt, putFH(top), encode(opLookup, "second"))
		c.want(errNoEnt, putFH(top), encode(opLookup, "bucket"))
		c.want(errPerm, putFH(top), encode(opLookup, "reserved"))

		// Neither a handle nor a session carries an admission to another address.
		c.connect(s, 2)
		second := c.lookup(top, "second")
		c.connect(s, 1)
		c.want(errAccess, putFH(second))
		c.connect(s, 9)
		c.want(errAccess, putFH(c.root))
		c.want(errAccess, encode(opPutRootFH))
		stranger := s.dial(c.minor, "stranger", 9)
		stranger.want(errAccess, stranger.hello())

		c.connect(s, 2)
		for i := range len(c.root) {
			forged, want := []byte(c.root), errBadHandle
			if forged[i] ^= 1; i > 0 && i < handleHeader {
				want = errStale // a share that does not exist
			}
			c.want(want, putFH(string(forged)))
			c.want(errBadHandle, putFH(c.root[:i]))
		}
		c.want(errBadHandle, putFH(c.root[:handleHeader]+second[handleHeader:]))
	})
}

// Clients keep handles across upgrades.
func TestHandleFormat(t *testing.T) {
	e := &share.Export{Share: share.Share{ID: 0x0102030405060708}, FS: new(sharefs.Service).Open(sharefs.Options{})}
	id := sharefs.ID{Inode: 9}
	equal(t, "handle of the pseudo root", string(pseudoRoot.handle()), "\x01\x00\x00\x00")
	equal(t, "handle of a file", string(object{export: e, id: id}.handle()), "\x02\x01\x02\x03\x04\x05\x06\x07\x08"+string(e.FS.Handle(id)))
}

func TestMalformedRequests(t *testing.T) {
	inVersions(t, func(t *testing.T, _ *rig, _ *testServer, c *testClient) {
		// No part of a truncated request is executed.
		last := encode(opLookup, "name")
		request := c.request(putFH(c.root), mkdir("d", 0o755), last)
		for cut := 1; cut <= len(last); cut++ {
			equal(t, "reply", string(c.exchange(request[:len(request)-cut])), string(encode(int(oncrpc.GarbageArguments))))
		}
		c.seq--
		c.want(errNoEnt, putFH(c.root), encode(opLookup, "d"))

		c.want(errNoFileHandle, encode(opGetFH))
		c.want(errOpIllegal, encode(opcode(77)))
		c.want(errNotSupp, putFH(c.root), encode(opcode(19), false)) // OPENATTR
		c.want(errTooSmall, encode(opPutRootFH), encode(opReadDir, uint64(0), uint64(0), 20, 20, bitmap{}))
		c.want(errBadCookie, putFH(c.root), encode(opReadDir, uint64(2), uint64(0), 999, 999, bitmap{}))
		f := c.create("f")
		f.write(ok, maxIO, unstable, "x")
		read := encode(opRead, f.id, uint64(0), maxIO)
		c.want(c.byVersion(errResource, errRepTooBig), putFH(f.handle), read, read, read)
		c.want(c.byVersion(errResource, errTooManyOps), slices.Repeat([]raw{encode(opPutRootFH)}, maxOperations+1)...)
		c.minor = maxMinor + 1
		c.want(errMinorVersMismatch)
	})
}

func TestListingAcrossServers(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	view, dir := r.direct(0, "")
	const files = 300
	for i := range files {
		must(view.Mkdir(t.Context(), dir.ID, fmt.Sprint(i), 0o755))
	}
	s := r.serve(0)
	c := s.mount(1, "a")
	names, cookie, eof := c.list(c.root, 0, 4096, bitmapOf(attrSize, attrMode))
	equal(t, "eof after the first page", eof, false)
	for _, name := range names[len(names)-10:] {
		c.want(ok, putFH(c.root), encode(opRemove, name))
	}
	s.stop()
	for c = r.serve(1).mount(0, "a"); !eof; {
		var page []string
		page, cookie, eof = c.list(c.root, cookie, 4096, bitmapOf(attrType))
		names = append(names, page...)
	}
	equal(t, "entries", len(names), files)
	equal(t, "distinct entries", len(slices.Compact(slices.Sorted(slices.Values(names)))), files)
}
