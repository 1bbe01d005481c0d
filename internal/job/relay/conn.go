package relay

import (
	"errors"
	"io"
	"net"
	"strings"
	"sync"

	"github.com/unum-os/unum/internal/auth/principal"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/job/jobapi"
)

// Frame types. A client sends frameHello and frameRequest first, and a server sends frameDone last.
const (
	frameHello    byte = iota + 1 // Method, Proof
	frameRequest                  // the body is the request of the method or verb
	frameResponse                 // the body is a response
	frameDone                     // Failure, Declined
	frameEvent                    // Event
	frameTell                     // Tell
	frameData                     // Stream, More; the body is a piece
	frameEnd                      // Stream has no more pieces
	frameCredit                   // the receiver has room for another piece of Stream
	frameGone                     // Stream has no reader
	frameUsed                     // nothing but Used
	frameAck                      // a patient client has the job's location, or its end and all output
)

// maxSmallFrame bounds all frames of a client but its request.
const maxSmallFrame = 64 << 10

// message is a frame. The exported fields are its header.
type message struct {
	typ  byte
	body []byte

	Method   string          `cbor:"1,keyasint,omitempty"`
	Proof    principal.Proof `cbor:"2,keyasint,omitempty"`
	Failure  *failure        `cbor:"3,keyasint,omitempty"`
	Declined bool            `cbor:"4,keyasint,omitempty"` // nothing was done, and another node may do it
	Event    jobapi.Event    `cbor:"5,keyasint,omitzero"`
	Tell     jobapi.Tell     `cbor:"6,keyasint,omitzero"`
	Stream   uint8           `cbor:"7,keyasint,omitempty"`
	More     bool            `cbor:"8,keyasint,omitempty"`  // see ringbuf.Ring.More
	Used     uint64          `cbor:"9,keyasint,omitempty"`  // how much input the job has read
	Held     uint64          `cbor:"10,keyasint,omitempty"` // with a credit: the sender must keep this many bytes before the piece's end
}

type failure struct {
	Class errs.Class `cbor:"1,keyasint"`
	Text  []byte     `cbor:"2,keyasint"`
}

func done(err error) message {
	m := message{typ: frameDone}
	if err != nil {
		m.Failure = &failure{errs.ClassOf(err), []byte(err.Error())}
	}
	return m
}

func (f *failure) err() error {
	if f == nil {
		return nil
	}
	text, remedy, _ := strings.Cut(string(f.Text), "\ntry: ")
	return &errs.Error{Class: f.Class, Err: errors.New(text), Remedy: remedy}
}

func unexpected(m message) error {
	return errs.E(errs.Corrupt, "", "", "unexpected relay message of type %d for stream %d", m.typ, m.Stream)
}

// conn is the stream of one request. Writes have no deadline, because the link may be slow; package rpc closes a
// dead one.
type conn struct {
	net.Conn
	mu sync.Mutex // held while writing
}

// send closes the stream if it fails, so that the reader ends and no later frame hides the gap.
func (c *conn) send(m message) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	err := wire.WriteFrame(c.Conn, m.typ, wire.MustMarshal(m), m.body)
	if err != nil {
		c.Close()
	}
	return err
}

func (c *conn) recv(limit int) (message, error) { return read(c.Conn, limit) }

func read(r io.Reader, limit int) (m message, err error) {
	f, err := wire.ReadFrame(r, limit)
	if err == nil {
		err = wire.Unmarshal(f.Header, &m)
	}
	m.typ, m.body = f.Type, f.Body
	return m, err
}

func expect(r io.Reader, typ byte, limit int) (message, error) {
	m, err := read(r, limit)
	if err == nil && m.typ != typ {
		err = unexpected(m)
	}
	return m, err
}
