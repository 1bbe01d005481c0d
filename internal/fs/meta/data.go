package meta

import (
	"errors"
	"math"
	"strings"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/kv"
)

// Flags of SetXattr.
const (
	xattrCreate  = 1
	xattrReplace = 2
)

// maxXattrs bounds the extended attributes of one inode: names of 255 bytes in
// this number just fill the 64 KiB that listxattr(2) can return.
const maxXattrs = 256

const setMask = SetMode | SetUid | SetGid | SetSize | SetAtime | SetMtime | SetCtime | KillPriv

func (t *txn) setAttr(op *Op) refusal {
	n := t.node(op.Ino)
	switch {
	case n == nil:
		return no(errs.NotFound, "inode %d is gone", op.Ino)
	case op.Mask&^(setMask|t.killMask()) != 0:
		return no(errs.Invalid, "mask %#x", op.Mask)
	}
	if op.Mask&SetSize != 0 {
		if _, r := t.file(op.Ino); r.refused() {
			return r
		}
		if op.Size > MaxFile {
			return no(errs.TooLarge, "size %d, limit %d", op.Size, uint64(MaxFile))
		}
	}
	if op.Mask == 0 {
		t.show(n)
		return done
	}

	t.change(n)
	if op.Mask&SetMode != 0 {
		n.Attr.Mode = n.Attr.Mode&sIFMT | op.Mode&0o7777
	}
	if op.Mask&SetUid != 0 {
		n.Attr.Uid = op.Uid
	}
	if op.Mask&SetGid != 0 {
		n.Attr.Gid = op.Gid
	}
	t.killPriv(n, op)
	if op.Mask&SetSize != 0 {
		if op.Size < n.Attr.Size {
			t.cut(n, op.Size, n.Attr.Size)
		}
		n.Attr.Size = op.Size
		t.changeData(n)
	}
	if op.Mask&SetAtime != 0 {
		n.Attr.Atime = op.Atime
	}
	if op.Mask&SetMtime != 0 {
		n.Attr.Mtime = op.Mtime
	}
	return done
}

// access moves the access time, if nothing was changed since: what a program set
// stays. It is a hint and no change, so neither version nor ctime move, and nobody's
// lease need be recalled for it.
func (t *txn) access(op *Op) refusal {
	n := t.node(op.Ino)
	if n == nil {
		return no(errs.NotFound, "inode %d is gone", op.Ino)
	}
	if op.Atime > max(n.Attr.Atime, n.Attr.Ctime) && op.Atime < maxTime {
		n.Attr.Atime = op.Atime
		t.soil(n)
	}
	return done
}

// setgidRules added KillSetgid.
const setgidRules = 3

// killMask returns the bits of a mask that clear set-ID bits.
func (t *txn) killMask() uint32 {
	if t.rules < setgidRules {
		return KillPriv
	}
	return KillPriv | KillSetgid
}

// killPriv clears a regular file's set-ID bits if op asks for that.
func (t *txn) killPriv(n *node, op *Op) {
	if op.Mask&KillPriv != 0 && n.isReg() {
		n.Attr.Mode = ModeAfterWrite(n.Attr.Mode, n.Attr.Gid, func(uint32) bool { return op.Mask&KillSetgid == 0 })
	}
}

// End returns the offset after e's last byte.
func (e *Extent) End() uint64 { return e.Off + uint64(e.Len) }

// Part returns the part of e within [lo, hi), which must overlap it. It shares e's Data.
func (e Extent) Part(lo, hi uint64) Extent {
	lo, hi = max(lo, e.Off), min(hi, e.End())
	skip := uint32(lo - e.Off)
	e.Off, e.Len = lo, uint32(hi-lo)
	switch {
	case e.Data != nil:
		e.Data = e.Data[skip : skip+e.Len]
	case e.Block != nil:
		e.From += skip
	}
	return e
}

// check judges an extent's form.
func (e *Extent) check() refusal {
	switch {
	case e.Len == 0:
		return no(errs.Invalid, "empty extent at %d", e.Off)
	case e.Off > MaxFile || e.End() > MaxFile:
		return no(errs.TooLarge, "extent ends at %d, limit %d", e.End(), uint64(MaxFile))
	case e.Data != nil && e.Block != nil:
		return no(errs.Invalid, "extent at %d has both data and a block", e.Off)
	case e.Data != nil && (len(e.Data) > MaxInline || len(e.Data) != int(e.Len)):
		return no(errs.Invalid, "extent at %d of %d bytes carries %d, limit %d", e.Off, e.Len, len(e.Data), MaxInline)
	case e.Block != nil && uint64(e.From)+uint64(e.Len) > ids.MaxBlock:
		return no(errs.Invalid, "extent at %d names bytes %d to %d of a block, limit %d", e.Off, e.From, uint64(e.From)+uint64(e.Len), ids.MaxBlock)
	case e.Block == nil && e.From != 0:
		return no(errs.Invalid, "extent at %d begins inside no block", e.Off)
	}
	return done
}

func (t *txn) write(op *Op) refusal {
	n, r := t.file(op.Ino)
	if r.refused() {
		return r
	}
	if op.Mask&^t.killMask() != 0 {
		return no(errs.Invalid, "mask %#x", op.Mask)
	}
	if op.Size > MaxFile {
		return no(errs.TooLarge, "size %d, limit %d", op.Size, uint64(MaxFile))
	}
	for i := range op.Extents {
		if r := op.Extents[i].check(); r.refused() {
			return r
		}
	}

	t.changeData(n)
	t.killPriv(n, op)
	for i := range op.Extents {
		e := &op.Extents[i]
		t.cut(n, e.Off, e.End())
		n.Attr.Size = max(n.Attr.Size, e.End())
		if e.Hole() {
			continue
		}
		t.putExtent(n, e)
	}
	n.Attr.Size = max(n.Attr.Size, op.Size)
	return done
}

func (t *txn) punch(op *Op) refusal {
	n, r := t.file(op.Ino)
	switch {
	case r.refused():
		return r
	case op.Mask&^t.killMask() != 0:
		return no(errs.Invalid, "mask %#x", op.Mask)
	case op.Len == 0 || op.Len > math.MaxUint64-op.Off:
		return no(errs.Invalid, "range of %d bytes from %d", op.Len, op.Off)
	}
	t.changeData(n)
	t.killPriv(n, op)
	t.cut(n, op.Off, op.Off+op.Len)
	return done
}

// putExtent stores an extent in a hole of n.
func (t *txn) putExtent(n *node, e *Extent) {
	key := t.Key(tagExtent, uint64(n.Attr.Ino), e.Off)
	t.preserve(key)
	t.insertExtent(key, e)
	t.alloc(n, int64(e.Len))
}

// insertExtent sets a key that references no block. It preserves nothing for snapshots.
func (t *txn) insertExtent(key []byte, e *Extent) {
	if x, indexed := t.Writer.(*indexer); indexed { // not in a dry run
		x.insertExtent(key, e)
	} else {
		t.Put(key, wire.MustMarshal(e))
	}
}

// deleteExtent deletes a key whose value is e.
func (t *txn) deleteExtent(key []byte, e *Extent) {
	if x, indexed := t.Writer.(*indexer); indexed {
		t.preserve(key)
		x.deleteExtent(key, e)
	} else {
		t.delete(key)
	}
}

// cut makes [off, end) of n a hole. No extent reaches beyond n's size, so what
// is appended costs no search.
func (t *txn) cut(n *node, off, end uint64) {
	if t.dry() || off >= n.Attr.Size || n.Attr.Alloc == 0 { // no refusal depends on extents
		return
	}
	ino := uint64(n.Attr.Ino)
	it := t.extentsFrom(n.Attr.Ino, off, end)
	defer it.close()
	whole := 0             // extents whose key goes
	var first, last uint64 // the first and last of them
	for e, ok := it.next(); ok; e, ok = it.next() {
		lo, hi := max(e.Off, off), min(e.End(), end)
		t.alloc(n, -int64(hi-lo))
		if e.Off < off { // its key stays, its head too
			t.save(t.Key(tagExtent, ino, e.Off), e.Part(e.Off, off))
		} else {
			if whole++; whole == 1 {
				first = e.Off
			}
			last = e.Off
			if whole <= clearOneByOne {
				t.deleteExtent(t.Key(tagExtent, ino, e.Off), &e)
			}
		}
		if e.End() > end { // its tail gets a key beyond all that go
			t.save(t.Key(tagExtent, ino, end), e.Part(end, e.End()))
		}
	}
	if whole > clearOneByOne {
		t.rangeDelete(ino, first, last)
	}
}

// rangeDelete deletes the extents that begin in [first, last].
func (t *txn) rangeDelete(ino, first, last uint64) {
	lo, hi := t.Key(tagExtent, ino, first), t.Key(tagExtent, ino, last+1)
	t.preserveRange(lo, hi)
	t.EraseRange(lo, hi)
}

// extents walks the extents of a file that reach into a range.
type extents struct {
	s     *store
	it    kv.Iterator
	off   uint64
	valid bool
	only  *Extent // instead of it: the single extent that is left
}

// extentsFrom returns the extents of ino that have a byte in [off, end), in
// order. It must be closed.
func (s *store) extentsFrom(ino ids.Inode, off, end uint64) *extents {
	// No extent is longer than a block. The bound also keeps the search out of the tombstones of a long hole.
	lo, hi := s.Key(tagExtent, uint64(ino), off-min(off, ids.MaxBlock)), s.Key(tagExtent, uint64(ino), end)
	if s.Overlay != nil {
		it := s.Overlay.Iter(lo, hi)
		return &extents{s: s, it: it, off: off, valid: it.First()}
	}
	at := s.Key(tagExtent, uint64(ino), off)
	// A page that is overwritten again is an extent already. Filters let a lookup skip most levels of the database,
	// whereas a search reads each of them.
	if end-off <= ids.MaxBlock {
		if v, ok := s.Get(at); ok {
			if e := s.decodeExtent(at, v); e.End() >= end {
				return &extents{only: &e}
			}
		}
	}
	it := s.Present(lo, hi)
	x := &extents{s: s, it: it, off: off}
	// The one before may reach in; next skips it when it does not.
	if x.valid = it.SeekLT(at); !x.valid {
		x.valid = it.SeekGE(at)
	}
	return x
}

func (s *store) decodeExtent(key, value []byte) (e Extent) {
	s.Decode(key, value, &e)
	if r := e.check(); r.refused() {
		stateName.Fail(errs.Corrupt, key, errors.New(r.why))
	}
	return e
}

func (x *extents) next() (Extent, bool) {
	if e := x.only; x.it == nil {
		if x.only = nil; e == nil {
			return Extent{}, false
		}
		return *e, true
	}
	for x.valid {
		v, err := x.it.ValueAndErr()
		if err != nil {
			stateName.FailRead(x.it.Key(), err)
		}
		e := x.s.decodeExtent(x.it.Key(), v)
		x.valid = x.it.Next()
		if e.End() > x.off {
			return e, true
		}
	}
	if err := x.it.Error(); err != nil {
		stateName.FailRead(nil, err)
	}
	return Extent{}, false
}

// close frees the iterator; an error of the walk was seen by next.
func (x *extents) close() {
	if x.it != nil {
		x.it.Close()
	}
}

func checkXattrName(name string) refusal {
	switch {
	case len(name) > MaxName:
		return no(errs.Range, "attribute name of %d bytes, limit %d", len(name), MaxName)
	case name == "" || strings.Contains(name, "\x00"):
		return no(errs.Invalid, "%q cannot be an attribute's name", name)
	}
	return done
}

// JudgeXattr returns the error of an operation that sets or removes an extended attribute, which exists
// or not, of an inode that has so many; but for what is wrong with an access list.
func (op *Op) JudgeXattr(exists bool, count int) error {
	if r := op.judgeXattr(exists, count); r.refused() {
		return r.err("attribute")
	}
	return nil
}

func (op *Op) judgeXattr(exists bool, count int) refusal {
	if r := checkXattrName(op.Name); r.refused() {
		return r
	}
	switch {
	case op.Kind == OpRemoveXattr && !exists:
		return no(errs.NoData, "no attribute %q", op.Name)
	case op.Kind == OpRemoveXattr:
	case op.Flags&^(xattrCreate|xattrReplace) != 0:
		return no(errs.Invalid, "flags %#x", op.Flags)
	case len(op.Value) > MaxXattr:
		return no(errs.TooLarge, "value of %d bytes, limit %d", len(op.Value), MaxXattr)
	case exists && op.Flags&xattrCreate != 0:
		return no(errs.Exists, "attribute %q exists", op.Name)
	case !exists && op.Flags&xattrReplace != 0:
		return no(errs.NoData, "no attribute %q", op.Name)
	case !exists && count >= maxXattrs:
		return no(errs.NoSpace, "inode %d has %d attributes already", op.Ino, count)
	}
	return done
}

func (t *txn) setXattr(op *Op) refusal {
	n := t.node(op.Ino)
	if n == nil {
		return no(errs.NotFound, "inode %d is gone", op.Ino)
	}
	if r := op.judgeXattr(t.Has(t.store.named(tagXattr, op.Ino, op.Name)), int(n.Xattrs)); r.refused() {
		return r
	}
	if op.Name == AccessList || op.Name == DefaultList {
		mode, plain, r := op.listed(n.Attr.Mode)
		switch {
		case r.refused():
			return r
		case op.Name == AccessList:
			t.change(n)
			n.Attr.Mode = mode
			if plain { // the mode says it all
				t.deleteXattr(n, op.Name)
				return done
			}
		case !n.isDir():
			return no(errs.Unauthorized, "inode %d is not a directory", op.Ino)
		}
	}
	t.change(n)
	t.putXattr(n, op.Name, op.Value)
	return done
}

func (t *txn) removeXattr(op *Op) refusal {
	n := t.node(op.Ino)
	if n == nil {
		return no(errs.NotFound, "inode %d is gone", op.Ino)
	}
	if r := op.judgeXattr(t.Has(t.store.named(tagXattr, op.Ino, op.Name)), int(n.Xattrs)); r.refused() {
		return r
	}
	t.change(n)
	t.deleteXattr(n, op.Name)
	return done
}
