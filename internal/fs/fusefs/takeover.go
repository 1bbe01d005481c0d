package fusefs

import (
	"encoding/binary"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/ids"
)

// leftover is what earlier processes have left in the inbox.
type leftover struct {
	unanswered []*cell               // empty if the kernel resends them
	saved      map[ids.Inode][]*cell // write-backs that the guard has acknowledged, oldest first
}

// collectLeftover reads the inbox of a Memory that was taken over. No guard of an earlier process may be running.
func (m *Memory) collectLeftover(fuse int) (l leftover, err error) {
	ib, err := openInbox(m.fd, &m.head[headLacks])
	if err != nil {
		return l, err
	}
	m.inbox = ib
	unanswered, saved, other := m.inbox.classify(fuse)
	if m.keepsRequests() {
		l.unanswered = unanswered
	} else { // the guard was stopped before it acknowledged them
		other = append(other, unanswered...)
	}
	for _, c := range other {
		m.inbox.releaseInherited(c)
	}
	l.saved = map[ids.Inode][]*cell{}
	for _, c := range saved {
		h, _ := header(c.request())
		l.saved[ids.Inode(h.node)] = append(l.saved[ids.Inode(h.node)], c)
	}
	return l, nil
}

// requestRecords holds what earlier processes have recorded of their unanswered requests, by unique number.
type requestRecords map[uint64]*Slot

// attach moves a request's record to the request.
func (p requestRecords) attach(in *incoming) {
	h, _ := header(in.b)
	in.noted = p[h.unique&^resentBit]
	delete(p, h.unique&^resentBit)
}

// resume is the first worker on a connection that an earlier process has served. It starts the requests that were
// left unanswered, and then becomes the listener.
func (m *Mount) resume(l leftover, recorded requestRecords) {
	defer m.workers.Done()
	inherited := func(c *cell) incoming {
		in := incoming{b: c.request(), cell: c, inherited: true}
		recorded.attach(&in)
		return in
	}
	for node, cells := range l.saved {
		var pages []incoming
		for _, c := range cells {
			in := inherited(c)
			in.saved = true
			pages = append(pages, in)
		}
		m.workers.Go(func() {
			defer close(m.writeBacks.saved[node])
			for _, in := range pages {
				m.handleApart(in)
			}
		})
	}
	for _, c := range l.unanswered {
		in := inherited(c)
		m.trackWriteBack(&in)
		m.workers.Go(func() { m.handleApart(in) })
	}
	if m.inbox == nil {
		m.startResent(recorded)
	}
	for _, s := range recorded { // their requests were answered after all
		m.memory().Free(s)
	}
	m.listen(false)
}

// startResent starts the requests that the kernel delivers again. They come first, apart from those that expect no
// reply.
func (m *Mount) startResent(recorded requestRecords) {
	for more := true; more && readable(m.fd, 0); {
		in, err := m.receive(nil)
		if err != nil {
			more = err != unix.ENODEV
			continue
		}
		if h, _ := header(in.b); h.unique&resentBit != 0 {
			recorded.attach(&in)
		} else {
			more = h.op == opForget || h.op == opBatchForget || h.op == opInterrupt
		}
		m.workers.Go(func() { m.handleApart(in) })
	}
}

// handleApart carries out a request in a goroutine that is not the listener.
func (m *Mount) handleApart(in incoming) {
	w := m.pool.Get().(*worker)
	defer m.pool.Put(w)
	w.turn = 0
	w.handle(in)
}

// resend has the kernel put the requests that were read and not answered in front of the others again, marked as
// such. It needs Features.Resends.
func resend(fuse int) error {
	var b [outHeaderSize]byte
	binary.NativeEndian.PutUint32(b[:], outHeaderSize)
	binary.NativeEndian.PutUint32(b[4:], notifyResend)
	_, err := unix.Write(fuse, b[:])
	return err
}
