package nfs

import (
	"bytes"
	"hash/maphash"
	"math/bits"
	"strconv"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/cluster/clusterversion"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/vfs"
	"github.com/unum-os/unum/internal/gateway/nfs/oncrpc"
	"github.com/unum-os/unum/internal/gateway/nfs/xdr"
	"github.com/unum-os/unum/internal/gateway/sharefs"
)

// attribute is the number of a file attribute.
type attribute uint8

const (
	attrSupported       attribute = 0
	attrType            attribute = 1
	attrExpireType      attribute = 2
	attrChange          attribute = 3
	attrSize            attribute = 4
	attrLinkSupport     attribute = 5
	attrSymlinkSupport  attribute = 6
	attrNamedAttr       attribute = 7
	attrFSID            attribute = 8
	attrUniqueHandles   attribute = 9
	attrLeaseTime       attribute = 10
	attrReadError       attribute = 11
	attrACLSupport      attribute = 13
	attrCanSetTime      attribute = 15
	attrCaseInsensitive attribute = 16
	attrCasePreserving  attribute = 17
	attrChownRestricted attribute = 18
	attrFileHandle      attribute = 19
	attrFileID          attribute = 20
	attrFilesAvail      attribute = 21
	attrFilesFree       attribute = 22
	attrFilesTotal      attribute = 23
	attrHomogeneous     attribute = 26
	attrMaxFileSize     attribute = 27
	attrMaxLink         attribute = 28
	attrMaxName         attribute = 29
	attrMaxRead         attribute = 30
	attrMaxWrite        attribute = 31
	attrMode            attribute = 33
	attrNoTrunc         attribute = 34
	attrNumLinks        attribute = 35
	attrOwner           attribute = 36
	attrGroup           attribute = 37
	attrQuotaAvailHard  attribute = 38
	attrQuotaAvailSoft  attribute = 39
	attrQuotaUsed       attribute = 40
	attrRawDev          attribute = 41
	attrSpaceAvail      attribute = 42
	attrSpaceFree       attribute = 43
	attrSpaceTotal      attribute = 44
	attrSpaceUsed       attribute = 45
	attrAccessTime      attribute = 47
	attrAccessTimeSet   attribute = 48
	attrTimeDelta       attribute = 51
	attrMetadataTime    attribute = 52
	attrModifyTime      attribute = 53
	attrModifyTimeSet   attribute = 54
	attrMountedOnFileID attribute = 55
	attrExclusiveCreate attribute = 75 // since version 4.1
	attrModeUmask       attribute = 81 // since version 4.2 (RFC 8275)
	attrXattrSupport    attribute = 82 // since version 4.2
	attrUnknown         attribute = 95 // stands for all that a bitmap cannot hold
)

// A bitmap is a set of attributes.
type bitmap [3]uint32

func bitmapOf(attrs ...attribute) (b bitmap) {
	for _, a := range attrs {
		b.add(a)
	}
	return b
}

func (b *bitmap) add(a attribute)      { b[a/32] |= 1 << (a % 32) }
func (b bitmap) has(a attribute) bool  { return b[a/32]&(1<<(a%32)) != 0 }
func (b bitmap) and(o bitmap) bitmap   { return bitmap{b[0] & o[0], b[1] & o[1], b[2] & o[2]} }
func (b bitmap) minus(o bitmap) bitmap { return b.and(bitmap{^o[0], ^o[1], ^o[2]}) }
func (b bitmap) meets(o bitmap) bool   { return b.and(o) != bitmap{} }
func (b bitmap) within(o bitmap) bool  { return b.and(o) == b }

// all yields the attributes in ascending order, which is their order on the wire.
func (b bitmap) all(yield func(attribute) bool) {
	for i, word := range b {
		for ; word != 0; word &= word - 1 {
			if !yield(attribute(32*i + bits.TrailingZeros32(word))) {
				return
			}
		}
	}
}

func readBitmap(r *xdr.Reader) (b bitmap) {
	for i := range r.Limited(maxOpaque / 4) {
		if word := r.Uint32(); i < len(b) {
			b[i] = word
		} else if word != 0 {
			b.add(attrUnknown)
		}
	}
	return b
}

func (b bitmap) write(w *xdr.Writer) {
	words := b[:]
	for len(words) > 0 && words[len(words)-1] == 0 {
		words = words[:len(words)-1]
	}
	w.Uint32(uint32(len(words)))
	w.Uint32(words...)
}

var (
	supported42 = bitmapOf(attrSupported, attrType, attrExpireType, attrChange, attrSize, attrLinkSupport,
		attrSymlinkSupport, attrNamedAttr, attrFSID, attrUniqueHandles, attrLeaseTime, attrReadError, attrACLSupport,
		attrCanSetTime, attrCaseInsensitive, attrCasePreserving, attrChownRestricted, attrFileHandle, attrFileID,
		attrFilesAvail, attrFilesFree, attrFilesTotal, attrHomogeneous, attrMaxFileSize, attrMaxLink, attrMaxName,
		attrMaxRead, attrMaxWrite, attrMode, attrNoTrunc, attrNumLinks, attrOwner, attrGroup, attrQuotaAvailHard,
		attrQuotaAvailSoft, attrQuotaUsed, attrRawDev, attrSpaceAvail, attrSpaceFree, attrSpaceTotal, attrSpaceUsed,
		attrAccessTime, attrAccessTimeSet, attrTimeDelta, attrMetadataTime, attrModifyTime, attrModifyTimeSet,
		attrMountedOnFileID, attrExclusiveCreate, attrModeUmask, attrXattrSupport)
	supported41 = supported42.minus(bitmapOf(attrModeUmask, attrXattrSupport))
	// supported is indexed by the minor version.
	supported = [...]bitmap{supported41.minus(bitmapOf(attrExclusiveCreate)), supported41, supported42}

	writeOnly = bitmapOf(attrAccessTimeSet, attrModifyTimeSet, attrModeUmask)
	writable  = bitmapOf(attrSize, attrMode, attrOwner, attrGroup, attrAccessTimeSet, attrModifyTimeSet, attrModeUmask)
	// exclusiveAttrs may be set by an exclusive create, whose verifier occupies the times.
	exclusiveAttrs = writable.minus(bitmapOf(attrAccessTimeSet, attrModifyTimeSet))
	// spaceAttrs come from StatFS.
	spaceAttrs = bitmapOf(attrFilesAvail, attrFilesFree, attrFilesTotal, attrQuotaAvailHard, attrQuotaAvailSoft,
		attrQuotaUsed, attrSpaceAvail, attrSpaceFree, attrSpaceTotal)
	// entryAttrs follow from a directory entry, without the inode and without search permission.
	entryAttrs = bitmapOf(attrType, attrFSID, attrReadError, attrFileID, attrMountedOnFileID)
)

// announced returns the attributes that the server invites a client to use. A client remembers them for as long as it
// has the mount, so every node that can take over must know them.
func (c *compound) announced() bitmap {
	if !c.ep.Version().Has(clusterversion.NFSUmask) {
		return supported[c.minor].minus(bitmapOf(attrModeUmask))
	}
	return supported[c.minor]
}

func decodeGetAttr(r *xdr.Reader, _ uint32) action {
	want := readBitmap(r)
	return func(c *compound) status {
		f, st := c.stat(c.current)
		if st != ok {
			return st
		} else if want.meets(writeOnly) {
			return errInval
		}
		return c.writeAttrs(c.w, c.current, f, want)
	}
}

// decodeVerify decodes VERIFY and NVERIFY, which differ in their results.
func decodeVerify(same, different status) func(*xdr.Reader, uint32) action {
	return func(r *xdr.Reader, _ uint32) action {
		want, values := readBitmap(r), r.Opaque(oncrpc.MaxRecord)
		return func(c *compound) status {
			f, st := c.stat(c.current)
			switch {
			case st != ok:
				return st
			case !want.within(supported[c.minor]):
				return errAttrNotSupp
			case want.meets(writeOnly) || want.has(attrReadError):
				return errInval
			}
			var ours, theirs xdr.Writer
			want.write(&theirs)
			theirs.Opaque(values)
			if st := c.writeAttrs(&ours, c.current, f, want); st != ok {
				return st
			} else if bytes.Equal(ours.Buf, theirs.Buf) {
				return same
			}
			return different
		}
	}
}

// identity is how a client tells objects and their versions apart.
type identity struct{ major, minor, fileID, mountedOn, change uint64 }

// identify gives each share file system IDs of its own, so that a client never takes two shares for one.
func (c *compound) identify(o object, f sharefs.File) identity {
	if o.export == nil {
		id := identity{fileID: 1, mountedOn: 1}
		for _, e := range c.visible() {
			id.change ^= maphash.Comparable(c.node.seed, e.ID)
		}
		return id
	}
	id := identity{fileID: f.FileID(), mountedOn: f.FileID(), change: f.Change()}
	id.major, id.minor = f.FSID()
	id.major ^= o.export.ID
	if o.id == o.export.Root {
		id.mountedOn = shareCookie(o.export)
	}
	return id
}

// writeAttrs writes those of the wanted attributes that the server supports. f holds the attributes of o.
func (c *compound) writeAttrs(w *xdr.Writer, o object, f sharefs.File, want bitmap) status {
	want = want.and(supported[c.minor])
	var space vfs.StatFS
	if want.meets(spaceAttrs) && o.export != nil {
		var err error
		if space, err = o.view.StatFS(c.ctx, o.id); err != nil {
			return c.status(err)
		}
	}
	id, block := c.identify(o, f), uint64(space.BlockSize)
	want.write(w)
	length := w.Reserve()
	for a := range want.all {
		switch a {
		case attrSupported:
			c.announced().write(w)
		case attrExclusiveCreate:
			exclusiveAttrs.and(c.announced()).write(w)
		case attrLinkSupport, attrSymlinkSupport, attrCanSetTime, attrCasePreserving, attrChownRestricted, attrHomogeneous, attrNoTrunc, attrUniqueHandles, attrXattrSupport:
			w.Bool(true)
		case attrNamedAttr, attrCaseInsensitive:
			w.Bool(false)
		case attrExpireType, attrReadError, attrACLSupport:
			w.Uint32(0) // persistent handles, no error, no kind of ACL
		case attrLeaseTime:
			w.Uint32(leaseTicks)
		case attrMaxFileSize:
			w.Uint64(meta.MaxFile)
		case attrMaxLink:
			w.Uint32(meta.MaxLink)
		case attrMaxName:
			w.Uint32(meta.MaxName)
		case attrMaxRead, attrMaxWrite:
			w.Uint64(maxIO)
		case attrTimeDelta:
			writeTime(w, 1)

		case attrFileHandle:
			w.Opaque(o.handle())
		case attrFSID:
			w.Uint64(id.major)
			w.Uint64(id.minor)
		case attrFileID:
			w.Uint64(id.fileID)
		case attrMountedOnFileID:
			w.Uint64(id.mountedOn)
		case attrChange:
			w.Uint64(id.change)
		case attrType:
			w.Uint32(uint32(typeOf(f.Mode)))
		case attrSize:
			w.Uint64(f.Size)
		case attrMode:
			w.Uint32(f.Mode & 0o7777)
		case attrNumLinks:
			w.Uint32(f.Nlink)
		case attrOwner:
			w.String(strconv.FormatUint(uint64(f.Uid), 10))
		case attrGroup:
			w.String(strconv.FormatUint(uint64(f.Gid), 10))
		case attrRawDev:
			w.Uint32(unix.Major(uint64(f.Rdev)), unix.Minor(uint64(f.Rdev)))
		case attrSpaceUsed:
			w.Uint64(f.Alloc)
		case attrAccessTime:
			writeTime(w, f.Atime)
		case attrMetadataTime:
			writeTime(w, f.Ctime)
		case attrModifyTime:
			writeTime(w, f.Mtime)

		case attrFilesAvail, attrFilesFree:
			w.Uint64(space.FilesFree)
		case attrFilesTotal:
			w.Uint64(space.Files)
		case attrSpaceAvail, attrQuotaAvailHard, attrQuotaAvailSoft:
			w.Uint64(space.Avail * block)
		case attrSpaceFree:
			w.Uint64(space.Free * block)
		case attrSpaceTotal:
			w.Uint64(space.Blocks * block)
		case attrQuotaUsed:
			w.Uint64((space.Blocks - space.Free) * block)
		}
	}
	w.Set(length, uint32(w.Len()-length-4))
	return ok
}

// writeTime writes nanoseconds since 1970 as seconds, and nanoseconds that are never negative.
func writeTime(w *xdr.Writer, ns int64) {
	t := unix.NsecToTimespec(ns)
	w.Uint64(uint64(t.Sec))
	w.Uint32(uint32(t.Nsec))
}
