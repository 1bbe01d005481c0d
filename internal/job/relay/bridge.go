package relay

import (
	"context"
	"io"
	"sync"

	"github.com/unum-os/unum/internal/job/ringbuf"
)

const (
	// maxPiece bounds the data of one frame, in bytes.
	maxPiece = 32 << 10
	// window is how many pieces of a stream may be in transit. A signal waits behind them, for 2 s at 1 Mbit/s.
	window = 8
	// maxHeld bounds, in bytes, the credited input that the job's node has not acknowledged. The client thus always has
	// room for more, and that node gets enough to acknowledge.
	maxHeld = ringbuf.Size / 2
)

// bridge copies an attached job's streams between the rings of the client and those of the home. Each stream has
// its own credit, so one that is blocked delays neither the others nor signals.
type bridge struct {
	conn    *conn
	set     *ringbuf.Set
	home    bool
	streams [ringbuf.Streams]stream
	cancel  context.CancelFunc
	outputs sync.WaitGroup // until stdout and stderr are copied or refused
	others  sync.WaitGroup
}

// stream has either the fields of a sender or that of a receiver.
type stream struct {
	inTransit chan uint64 // the offsets at which the pieces end
	abandon   context.CancelFunc

	received chan message
}

// newBridge starts copying. The caller passes received frames to handle, and calls stop before it closes set.
func newBridge(ctx context.Context, c *conn, set *ringbuf.Set, home bool) *bridge {
	b := &bridge{conn: c, set: set, home: home}
	ctx, b.cancel = context.WithCancel(ctx)
	for fd := range uint8(ringbuf.Streams) {
		s, group := &b.streams[fd], &b.outputs
		if fd == 0 {
			group = &b.others
		}
		if home == (fd > 0) {
			sending, abandon := context.WithCancel(ctx)
			s.inTransit, s.abandon = make(chan uint64, window), abandon
			group.Go(func() { b.check(b.transmit(sending, fd)) })
		} else {
			s.received = make(chan message, window+1) // and frameEnd
			group.Go(func() { b.check(b.receive(ctx, fd)) })
			b.others.Go(func() { b.watchReader(ctx, fd) })
		}
	}
	return b
}

// check ends the request if the caller has damaged its rings. The reader of the connection reports other errors.
func (b *bridge) check(err error) {
	if err == ringbuf.ErrBroken {
		b.conn.Close()
	}
}

// stop waits for the goroutines. One that is writing ends when the peer reads or the connection closes.
func (b *bridge) stop() {
	b.cancel()
	b.outputs.Wait()
	b.others.Wait()
}

// send adds Used to every frame, so that the final count arrives no later than the job's end.
func (b *bridge) send(m message) error {
	m.Used = b.set.Rings[0].Used()
	return b.conn.send(m)
}

func (b *bridge) transmit(ctx context.Context, fd uint8) error {
	r := b.set.Rings[fd]
	for at := r.Taken(); ; {
		p, err := r.Next(ctx, at)
		if err == io.EOF {
			return b.send(message{typ: frameEnd, Stream: fd})
		} else if err != nil {
			return err
		}
		p = p[:min(len(p), maxPiece)]
		at += uint64(len(p))
		select {
		case b.streams[fd].inTransit <- at:
		case <-ctx.Done():
			return ctx.Err()
		}
		if err := b.send(message{typ: frameData, Stream: fd, More: r.More(at), body: p}); err != nil {
			return err
		}
	}
}

func (b *bridge) receive(ctx context.Context, fd uint8) error {
	r := b.set.Rings[fd]
	for {
		var m message
		select {
		case m = <-b.streams[fd].received:
		case <-r.Gone():
			return nil
		case <-ctx.Done():
			return ctx.Err()
		}
		if m.typ == frameEnd {
			r.End(r.At())
			return nil
		}
		for p := m.body; len(p) > 0; {
			room, err := r.Room(ctx)
			if err != nil {
				return err
			}
			n := copy(room, p)
			p = p[n:]
			r.PutPart(n, m.More || len(p) > 0)
		}
		credit := message{typ: frameCredit, Stream: fd}
		if at := r.At(); b.home {
			if err := r.AwaitTaken(ctx, at-min(at, maxHeld)); err != nil {
				return err
			}
			credit.Held = at - r.Taken()
		}
		b.send(credit) // even if this fails, the pieces that have arrived are due
	}
}

// watchReader tells the sender of a stream what its reader does.
func (b *bridge) watchReader(ctx context.Context, fd uint8) {
	for r := b.set.Rings[fd]; ; {
		select {
		case <-r.Uses():
			b.send(message{typ: frameUsed})
		case <-r.Gone():
			b.send(message{typ: frameGone, Stream: fd})
			return
		case <-ctx.Done():
			return
		}
	}
}

// handle takes a frame about a stream, and refuses any that breaks the protocol. It never blocks.
func (b *bridge) handle(m message) error {
	if m.Stream >= ringbuf.Streams {
		return unexpected(m)
	}
	switch s := &b.streams[m.Stream]; {
	case m.typ == frameData, m.typ == frameEnd:
		select {
		case s.received <- m:
			return nil
		default:
		}
	case m.typ == frameCredit:
		select {
		case end := <-s.inTransit:
			return b.set.Rings[m.Stream].Take(end - m.Held)
		default:
		}
	case m.typ == frameGone && s.abandon != nil:
		s.abandon()
		b.set.Rings[m.Stream].Refuse()
		return nil
	case m.typ == frameUsed:
		return nil
	}
	return unexpected(m)
}
