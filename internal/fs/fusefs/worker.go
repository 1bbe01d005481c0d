package fusefs

import (
	"encoding/binary"
	"log"
	"log/slog"
	"syscall"
	"unsafe"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/ids"
)

// Request codes this file looks at.
const (
	opLookup      = 1
	opForget      = 2
	opGetattr     = 3
	opUnlink      = 10
	opLink        = 13
	opRead        = 15
	opWrite       = 16
	opRelease     = 18
	opFsync       = 20
	opSetxattr    = 21
	opGetxattr    = 22
	opListxattr   = 23
	opFlush       = 25
	opInit        = 26
	opReaddir     = 28
	opReleasedir  = 29
	opSetlk       = 32
	opSetlkw      = 33
	opCreate      = 35
	opInterrupt   = 36
	opDestroy     = 38
	opIoctl       = 39
	opNotifyReply = 41
	opBatchForget = 42
	opFallocate   = 43
	opReaddirplus = 44
	opLseek       = 46
)

const (
	inHeaderSize  = 40 // bytes of a request's header, as the kernel has it
	outHeaderSize = 16 // bytes of a reply's header
	writeInSize   = 40 // bytes between a write's header and its data
	// smallBuffer holds every request but large writes and attribute values,
	// and every reply but those with data.
	smallBuffer = 8 << 10
	// bufferSize holds the largest request and the largest reply.
	bufferSize = maxWrite + 8<<10
)

// rootAlias stands for the root directory inside the decoder, which gives a
// meaning of its own to one name in the directory numbered 1.
const rootAlias = 1<<63 | uint64(ids.RootInode)

// head is what the loop needs of a request's header.
type head struct {
	op     uint32
	unique uint64
	node   uint64
	pid    uint32
	uid    uint32
	gid    uint32
}

// header reads a request's header.
func header(b []byte) (head, bool) {
	if len(b) < inHeaderSize || int(binary.NativeEndian.Uint32(b)) != len(b) {
		return head{}, false
	}
	return head{
		op:     binary.NativeEndian.Uint32(b[4:]),
		unique: binary.NativeEndian.Uint64(b[8:]),
		node:   binary.NativeEndian.Uint64(b[16:]),
		pid:    binary.NativeEndian.Uint32(b[32:]),
		uid:    binary.NativeEndian.Uint32(b[24:]),
		gid:    binary.NativeEndian.Uint32(b[28:]),
	}, true
}

// exempt reports whether the request in b must get through when MaxRequests
// are being carried out, because they may be waiting for it, or because it may
// wait for them for ever.
func exempt(op uint32, b []byte) bool {
	switch op {
	case opRelease, opReleasedir, opFlush, opSetlk, opSetlkw:
		return true
	}
	return writtenBack(op, b)
}

// writtenBack reports whether the request in b is a write of the kernel's own, of pages
// of a mapping.
func writtenBack(op uint32, b []byte) bool {
	return op == opWrite && len(b) >= inHeaderSize+24 && binary.NativeEndian.Uint32(b[inHeaderSize+20:])&fuse.WRITE_CACHE != 0
}

// replySize returns how long the reply to the request in b may be.
func replySize(op uint32, b []byte) int {
	at := 0
	switch op {
	case opRead, opReaddir, opReaddirplus:
		at = inHeaderSize + 16
	case opGetxattr, opListxattr:
		at = inHeaderSize
	case opIoctl:
		at = inHeaderSize + 28
	}
	if at == 0 || len(b) < at+4 {
		return smallBuffer
	}
	return smallBuffer + int(binary.NativeEndian.Uint32(b[at:]))
}

// worker is a goroutine's tools. It carries out one request at a time; the
// decoder calls its methods (handlers.go).
type worker struct {
	m       *Mount
	decoder *fuse.ProtocolServer
	small   []byte // a small request, moved here so that its buffer is free
	out     []byte // a small reply
	in1     [1][]byte
	out1    [1][]byte

	turn  uint64 // in which it has read the request; 0: it is not the listener
	req   *request
	reply reply

	reading bool // the request precedes a read, and the next read will repeat it
}

func newWorker(m *Mount) *worker {
	w := &worker{m: m, small: make([]byte, smallBuffer), out: make([]byte, 2*smallBuffer)}
	w.decoder = fuse.NewProtocolServer(w, &m.opts)
	if m.initReq != nil {
		// Each decoder keeps the connection's settings itself.
		w.decoder.HandleRequest([][]byte{m.initReq}, [][]byte{w.out})
	}
	return w
}

// handle carries out a request and releases it.
func (w *worker) handle(in incoming) {
	m := w.m
	defer m.release(&in)
	h, ok := header(in.b)
	w.detach(&in, h.op)
	b, n := in.b, len(in.b)
	if !ok {
		m.log.Error("malformed request", "bytes", n)
		return
	}
	switch h.op {
	case opInterrupt:
		if len(b) >= inHeaderSize+8 && !m.requests.interrupt(binary.NativeEndian.Uint64(b[inHeaderSize:]), &m.cfg) {
			// Not known yet: the worker that has read it has not come to enter
			// it. The kernel asks again, or knows by then that it was answered.
			w.fail(h.unique, syscall.EAGAIN)
		}
		return
	case opForget, opBatchForget:
		w.decode(b, w.out)
		return
	case opNotifyReply:
		if len(b) >= inHeaderSize+16 {
			m.writeBacks.endMarker(binary.NativeEndian.Uint64(b[inHeaderSize+8:]))
		}
		return
	case opDestroy:
		w.fail(h.unique, 0)
		return
	}
	if h.node == uint64(ids.RootInode) && !m.probing.Load() {
		binary.NativeEndian.PutUint64(b[16:], rootAlias)
	}

	own := m.own.has(h.pid) && !writtenBack(h.op, b)
	r := &request{head: h, mount: m, turn: w.turn, own: own, memory: m.memory(), slot: in.noted, begun: in.noted != nil, resent: in.inherited || h.unique&resentBit != 0}
	r.Context = m.ctx
	if excludesHeldCopies(h.op, b) {
		r.locksInode.Store(true)
	}
	m.requests.enter(r)
	defer m.requests.leave(r)
	if saved := m.writeBacks.saved[ids.Inode(h.node)]; saved != nil && !own && !in.saved {
		_ = m.awaitAll(m.ctx, saved) // the kernel believes that the Tree has those pages; fails only at the connection's end
	}
	if !own && !exempt(h.op, b) { // a request that is being carried out waits for our own
		if !m.admit(r) {
			r.locksInode.Store(false)
			w.fail(h.unique, syscall.EINTR)
			return
		}
		defer r.vacate()
	}

	out, size := w.out, replySize(h.op, b)
	if n > longCopy || h.op == opRead && size > longCopy {
		m.relieve(w.turn)
	}
	if size > bufferSize {
		w.fail(h.unique, syscall.EIO) // the kernel never asks for more than it was told
		return
	} else if size > len(out) {
		big := m.buffers.get()
		defer m.buffers.put(big)
		out = big[:]
	}
	w.req = r
	k, st := w.decode(b, out)
	r.locksInode.Store(false)
	var err error
	if !st.Ok() || k == 0 {
		err = w.fail(h.unique, syscall.EIO)
	} else {
		m.traffic.note(h.op, len(b), k) // first, so that a call is counted when it returns

		if lent := r.lent; len(lent) > 0 && k == outHeaderSize+len(lent) { // else the read has failed
			err = m.writeBoth(out[:outHeaderSize], lent)
		} else {
			err = m.write(out[:k])
		}
	}
	m.release(&in) // before the request's record is freed, or the next process would repeat a saved write-back
	w.reply.finish(m, w.turn, err == nil)
	w.req = nil
}

func (w *worker) decode(in, out []byte) (int, fuse.Status) {
	if n, handled := w.handleReplay(in, out); handled {
		return n, fuse.OK
	}
	if n, handled := w.handleFrequent(in, out); handled {
		return n, fuse.OK
	}
	w.in1[0], w.out1[0] = in, out
	n, st := w.decoder.HandleRequest(w.in1[:], w.out1[:])
	w.in1[0], w.out1[0] = nil, nil
	return n, st
}

// fail answers a request with an errno, or with success and no data.
func (w *worker) fail(unique uint64, en syscall.Errno) error {
	b := failure(unique, en)
	return w.m.write(b[:])
}

func failure(unique uint64, en syscall.Errno) (b [outHeaderSize]byte) {
	binary.NativeEndian.PutUint32(b[:], outHeaderSize)
	binary.NativeEndian.PutUint32(b[4:], uint32(-int32(en)))
	binary.NativeEndian.PutUint64(b[8:], unique)
	return b
}

// write writes a reply. An error means that the kernel did not take it: the
// request or the connection is gone.
func (m *Mount) write(b []byte) error { return m.writeBoth(b, nil) }

// writeBoth writes a reply that begins with b and ends with data.
func (m *Mount) writeBoth(b, data []byte) error {
	var en syscall.Errno
	if len(data) > 0 {
		if _, err := unix.Writev(m.fd, [][]byte{b, data}); err != nil {
			en = err.(syscall.Errno)
		}
	} else if len(b) <= smallBuffer {
		// It never blocks: not worth telling the scheduler.
		_, _, en = syscall.RawSyscall(syscall.SYS_WRITE, uintptr(m.fd), uintptr(unsafe.Pointer(&b[0])), uintptr(len(b)))
	} else {
		_, _, en = syscall.Syscall(syscall.SYS_WRITE, uintptr(m.fd), uintptr(unsafe.Pointer(&b[0])), uintptr(len(b)))
	}
	if en != 0 {
		if en != syscall.ENOENT && en != syscall.ENODEV {
			m.log.Error("reply refused by the kernel", "bytes", len(b)+len(data), "err", en)
		}
		return en
	}
	return nil
}

// decoderLog turns the decoder's lines into log records.
func decoderLog(l *slog.Logger) *log.Logger {
	return slog.NewLogLogger(l.With("from", "decoder").Handler(), slog.LevelDebug)
}
