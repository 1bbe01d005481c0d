package fusefs

import (
	"bytes"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/ids"
)

// incoming is a request as it was read, with the memory that holds it.
type incoming struct {
	b         []byte
	buffer    *buffer    // holds b, or is nil
	cell      *cell      // keeps the request for the next process, or is nil
	writeBack *writeBack // its entry in the writeBackTable, or nil

	noted     *Slot // what an earlier process has recorded of it, or nil
	inherited bool  // an earlier process has left it in the inbox
	saved     bool  // the guard has acknowledged it
}

// receive reads the next request. v may be nil.
func (m *Mount) receive(v *vigil) (in incoming, err error) {
	var space *buffer
	if m.inbox != nil {
		in.cell = m.inbox.cellToRead()
		space = in.cell.data
	} else {
		in.buffer = m.buffers.get()
		space = in.buffer
	}
	var n int
	if v != nil {
		n, err = v.read(m.fd, space[:])
	} else {
		n, err = unix.Read(m.fd, space[:])
	}
	if err != nil {
		m.release(&in)
		return in, err
	}
	if in.b = space[:n]; in.cell != nil {
		in.cell = m.inbox.compact(in.cell)
		in.b = in.cell.data[:n]
	}
	m.trackWriteBack(&in)
	return in, nil
}

// trackWriteBack enters a request in the writeBackTable if it is a page write-back.
func (m *Mount) trackWriteBack(in *incoming) {
	if h, _ := header(in.b); writtenBack(h.op, in.b) {
		in.writeBack = m.writeBacks.begin(ids.Inode(h.node))
	}
}

// detach copies a request out of its memory, so that a large buffer is free sooner, and so that handlers cannot change
// what the next process would find in a cell. Only large writes stay where they are; no handler changes their data.
func (w *worker) detach(in *incoming, op uint32) {
	switch {
	case len(in.b) <= len(w.small):
		in.b = w.small[:copy(w.small, in.b)]
	case in.buffer != nil && in.writeBack != nil, // there may be thousands at once, of a few pages each
		in.cell != nil && op != opWrite:
		in.b = bytes.Clone(in.b)
	default:
		return
	}
	if in.buffer != nil {
		w.m.buffers.put(in.buffer)
		in.buffer = nil
	}
}

// release frees what holds a request that has been answered. Further calls do nothing.
func (m *Mount) release(in *incoming) {
	switch {
	case in.buffer != nil:
		m.buffers.put(in.buffer)
	case in.cell != nil && in.inherited:
		m.memory().inbox.releaseInherited(in.cell)
	case in.cell != nil:
		m.inbox.release(in.cell)
	}
	if in.writeBack != nil {
		m.writeBacks.end(in.writeBack)
	}
	in.buffer, in.cell, in.writeBack = nil, nil, nil
}
