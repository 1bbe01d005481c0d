package proto

import (
	"context"
	"encoding/binary"
	"io"
	"net"

	"github.com/unum-os/unum/internal/job/ringbuf"
)

// A stream goes in pieces, each behind its length in four bytes, of which the highest bit says that more follows
// at once (ringbuf.More).
const (
	pieceHead = 4       // that length, in bytes
	moreBit   = 1 << 31 // that bit
)

// SendRing gives the other node what comes in the ring, from where that one is. At the
// end of the stream it calls fin with its length, and returns when the other node
// has it all and closes. Any other end is an error.
func SendRing(ctx context.Context, r *ringbuf.Ring, conn net.Conn, fin func(length uint64)) error {
	ctx, cancel := context.WithCancel(ctx)
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	heard := make(chan struct{})
	defer func() { <-heard }() // it uses the ring
	defer cancel()
	at, err := readOffset(conn)
	if err == nil {
		err = r.Skip(ctx, at) // a client that has reattached repeats input
	}
	if err != nil {
		close(heard)
		return err
	}
	go func() {
		defer close(heard)
		defer cancel()
		for {
			if has, err := readOffset(conn); err != nil || r.Take(has) != nil {
				return
			}
		}
	}()
	for buf := []byte(nil); ; {
		p, err := r.Next(ctx, at)
		p = p[:min(len(p), CopyBuf-pieceHead)] // one chunk of the connection
		if err == io.EOF {
			fin(at)
			CloseWrite(conn)
			<-heard
			return nil
		}
		if err != nil {
			return err
		}
		head := uint32(len(p))
		if at += uint64(len(p)); r.More(at) {
			head |= moreBit
		}
		buf = append(binary.BigEndian.AppendUint32(buf[:0], head), p...)
		if _, err := conn.Write(buf); err != nil {
			return err
		}
	}
}

// ReceiveRing puts into the ring what the other node sends. That one hears where to
// begin, and from time to time what it may forget. The end of what it sends is
// io.EOF: only its word on the control stream tells whether that is all.
func ReceiveRing(ctx context.Context, r *ringbuf.Ring, conn net.Conn) error {
	return receive(ctx, r, conn, 0, func(at uint64) error { return writeOffset(conn, at) })
}

// RelayRing is ReceiveRing for a ring without a keeper that outlives the daemon. The sender may forget only what has
// been taken from the ring.
func RelayRing(ctx context.Context, r *ringbuf.Ring, conn net.Conn) error {
	return receive(ctx, r, conn, ringbuf.Size/4, func(at uint64) error {
		if err := r.AwaitTaken(ctx, at); err != nil {
			return err
		}
		return writeOffset(conn, at)
	})
}

// receive acknowledges where it begins, and from time to time all but the last lag bytes.
func receive(ctx context.Context, r *ringbuf.Ring, conn net.Conn, lag uint64, acknowledge func(at uint64) error) error {
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	at := r.At()
	said := at
	if err := acknowledge(at); err != nil {
		return err
	}
	var head [pieceHead]byte
	for left, more := 0, false; ; {
		p, err := r.Room(ctx)
		if err == nil && left == 0 {
			_, err = io.ReadFull(conn, head[:])
			h := binary.BigEndian.Uint32(head[:])
			left, more = int(h&^moreBit), h&moreBit != 0
		}
		if err != nil {
			return err
		}
		n, err := conn.Read(p[:min(len(p), left)])
		if left -= n; n > 0 {
			r.PutPart(n, more || left > 0)
			at += uint64(n)
		}
		if err != nil {
			return err
		}
		if at-said >= ringbuf.Size/4+lag {
			if err := acknowledge(at - lag); err != nil {
				return err
			}
			said = at - lag
		}
	}
}

// readOffset and say carry an offset, against the direction of the stream.
func readOffset(conn net.Conn) (uint64, error) {
	var b [8]byte
	_, err := io.ReadFull(conn, b[:])
	return binary.BigEndian.Uint64(b[:]), err
}

func writeOffset(conn net.Conn, at uint64) error {
	_, err := conn.Write(binary.BigEndian.AppendUint64(nil, at))
	return err
}
