// Package pipes forwards the pipes that a command inherits besides its standard streams, such as those of <(...) and
// make's job server.
//
// The caller's side (caller.go) runs in the front end and has the real pipe. The node's side (node.go) runs in the
// daemon of the command's node, and has a new pipe whose other end is the program's. One connection joins the two, through
// the home's daemon.
//
// Invariants:
//   - Input is copied, and removed from the real pipe only once the program has read it.
//   - A job server's token is taken only while it is idle, and returns when the program leaves it unused or ends.
//
// Failures: unlike a standard stream, a pipe does not survive the loss of its connection. Both sides then report an
// error, so that the command is killed and fails. A job server only stops lending tokens.
package pipes

import (
	"encoding/binary"
	"errors"
	"io"
)

// maxChunk bounds the data of one message, in bytes. It is what a pipe holds by default.
const maxChunk = 64 << 10

// Data travels in chunks, each behind its length, and an empty chunk is the end. The node answers each chunk of input with
// the number of bytes that the program has read of it: fewer than all, or done, mean that it reads no more.

// done replaces the node's answer to a chunk that it no longer needs.
const done = 0

// The node's requests to a job server, one byte each. The answer to borrow is 1 if it gets a token, and otherwise 0.
const (
	borrow   = 'b'
	giveBack = 'g'
)

var errMalformed = errors.New("the other side sent a malformed message")

func writeNumber(w io.Writer, n int) error {
	_, err := w.Write(binary.BigEndian.AppendUint32(nil, uint32(n)))
	return err
}

func readNumber(r io.Reader) (int, error) {
	var b [4]byte
	if _, err := io.ReadFull(r, b[:]); err != nil {
		return 0, err
	}
	if n := binary.BigEndian.Uint32(b[:]); n <= maxChunk {
		return int(n), nil
	}
	return 0, errMalformed
}

func writeChunk(w io.Writer, data []byte) error {
	_, err := w.Write(append(binary.BigEndian.AppendUint32(make([]byte, 0, 4+len(data)), uint32(len(data))), data...))
	return err
}

// readChunk reads into buf, which has room for maxChunk bytes.
func readChunk(r io.Reader, buf []byte) ([]byte, error) {
	n, err := readNumber(r)
	if err == nil {
		_, err = io.ReadFull(r, buf[:n])
	}
	return buf[:n], err
}
