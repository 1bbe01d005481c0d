package fusefs

import (
	"encoding/binary"
	"math"
	"unsafe"

	"github.com/hanwen/go-fuse/v2/fuse"
)

// handleFrequent calls the handler of a frequent request of fixed layout in place, because the decoder allocates a
// kilobyte for each request. It returns the length of the reply, or false if the decoder has to do the work.
func (w *worker) handleFrequent(in, out []byte) (n int, handled bool) {
	const extensionsAt = 36 // their length, in the header
	h, rest := overlay[fuse.InHeader](in)
	if h.NodeId == fuse.FUSE_ROOT_ID || h.NodeId == math.MaxUint64 || binary.NativeEndian.Uint16(in[extensionsAt:]) != 0 {
		return 0, false // silencePoll relies on the decoder's own answers for these two nodes
	}
	var st fuse.Status
	switch h.Opcode {
	case opForget:
		if q, _ := overlay[fuse.ForgetIn](in); q != nil {
			w.Forget(q.NodeId, q.Nlookup)
			return 0, true
		}
	case opLookup:
		if name, ok := terminated(rest); ok {
			st, handled = w.Lookup(nil, h, name, replyBody[fuse.EntryOut](out, &n)), true
		}
	case opUnlink:
		if name, ok := terminated(rest); ok {
			st, handled = w.Unlink(nil, h, name), true
		}
	case opCreate:
		q, rest := overlay[fuse.CreateIn](in)
		if name, ok := terminated(rest); ok {
			st, handled = w.Create(nil, q, name, replyBody[fuse.CreateOut](out, &n)), true
		}
	case opGetattr:
		if q, _ := overlay[fuse.GetAttrIn](in); q != nil {
			st, handled = w.GetAttr(nil, q, replyBody[fuse.AttrOut](out, &n)), true
		}
	case opWrite:
		if q, data := overlay[fuse.WriteIn](in); q != nil {
			replyBody[fuse.WriteOut](out, &n).Size, st = w.Write(nil, q, data)
			handled = true
		}
	case opFsync:
		if q, _ := overlay[fuse.FsyncIn](in); q != nil {
			st, handled = w.Fsync(nil, q), true
		}
	case opSetlk:
		if q, _ := overlay[fuse.LkIn](in); q != nil {
			st, handled = w.SetLk(nil, q), true
		}
	case opFlush:
		if q, _ := overlay[fuse.FlushIn](in); q != nil {
			st, handled = w.Flush(nil, q), true
		}
	case opRelease:
		if q, _ := overlay[fuse.ReleaseIn](in); q != nil {
			w.Release(nil, q)
			handled = true
		}
	}
	if !handled {
		return 0, false
	}
	return finishReply(out, h, n, st), true
}

// finishReply writes the header of a reply whose body has n bytes, and returns the whole length.
func finishReply(out []byte, h *fuse.InHeader, n int, st fuse.Status) int {
	if !st.Ok() {
		n = 0
	}
	head, _ := overlay[fuse.OutHeader](out)
	*head = fuse.OutHeader{Length: uint32(outHeaderSize + n), Status: -int32(st), Unique: h.Unique}
	return outHeaderSize + n
}

// overlay returns the start of b as a T, which has no pointers, and the rest. Both are nil if b is too short.
func overlay[T any](b []byte) (v *T, rest []byte) {
	size := int(unsafe.Sizeof(*v))
	if len(b) < size {
		return nil, nil
	}
	return (*T)(unsafe.Pointer(&b[0])), b[size:]
}

// replyBody returns a zero T after the header of the reply in out, and stores its size.
func replyBody[T any](out []byte, size *int) *T {
	v, _ := overlay[T](out[outHeaderSize:])
	*size = int(unsafe.Sizeof(*v))
	clear(out[outHeaderSize:][:*size])
	return v
}

// terminated returns b without its final zero byte, if it has one.
func terminated(b []byte) (string, bool) {
	if len(b) == 0 || b[len(b)-1] != 0 {
		return "", false
	}
	return string(b[:len(b)-1]), true
}
