package socket

import (
	"context"
	"errors"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"strconv"
	"syscall"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/wire"
)

// dialTimeout bounds the connect when the context has no deadline: a daemon that
// does not accept for so long is not there for a person.
const dialTimeout = 5 * time.Second

// Client is a connection to the daemon, for one request at a time. Send may be
// used while another goroutine is in Recv; nothing else at the same time.
type Client struct {
	c    *net.UnixConn
	path string
}

// Dial connects to the daemon behind path, for frames.
func Dial(ctx context.Context, path string) (*Client, error) {
	c, err := Connect(ctx, path)
	if err != nil {
		return nil, err
	}
	return &Client{c: c, path: path}, nil
}

// RemedyStart is what to type where no daemon runs: this process does not know
// whether the machine is a node.
const RemedyStart = "unum up -d, if this machine is a node; otherwise unum up -d creates a new cluster, and unum join ADDR TOKEN -d joins an existing one"

// RemedyLeft is what to type in its place on a machine that has left its cluster.
const RemedyLeft = "unum join ADDR TOKEN: this machine has left its cluster"

// leftMark is there when the node of the default directory has left; package node has more.
const leftMark = "/var/lib/unum/has-left"

// HasLeft reports whether this machine was a node that has left its cluster.
func HasLeft() bool {
	_, err := os.Lstat(leftMark)
	return err == nil
}

// Connect connects to the daemon behind path. Nobody listening is an error of
// class Unavailable.
func Connect(ctx context.Context, path string) (*net.UnixConn, error) {
	return connect(ctx, net.Dialer{}, path)
}

// ResettablePrefix begins the abstract address of a socket from ConnectResettable.
const ResettablePrefix = "@unum-resettable-"

// ConnectResettable is Connect for a client that reconnects and repeats its requests. A job with such a connection
// can migrate, and then finds it reset.
func ConnectResettable(ctx context.Context, path string) (*net.UnixConn, error) {
	name := ResettablePrefix + strconv.FormatUint(rand.Uint64(), 16)
	return connect(ctx, net.Dialer{LocalAddr: &net.UnixAddr{Net: "unix", Name: name}}, path)
}

func connect(ctx context.Context, d net.Dialer, path string) (*net.UnixConn, error) {
	if _, ok := ctx.Deadline(); !ok {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, dialTimeout)
		defer cancel()
	}
	c, err := d.DialContext(ctx, "unix", path)
	if err != nil {
		why := err
		switch {
		case errors.Is(err, syscall.ENOENT), errors.Is(err, syscall.ECONNREFUSED):
			if text := announced(path); text != "" {
				return nil, errs.E(errs.Unavailable, "", "", "%s", text)
			}
			why = ErrNoDaemon
		case errors.Is(err, syscall.EACCES), errors.Is(err, syscall.EPERM):
			return nil, errs.E(errs.Permission, "", "", "the daemon's socket %s is not accessible to this user", path)
		}
		remedy := RemedyStart
		if HasLeft() {
			remedy = RemedyLeft
		}
		return nil, (&errs.Error{Class: errs.Unavailable, Err: wrapped{why, path}}).WithRemedy("%s", remedy)
	}
	return c.(*net.UnixConn), nil
}

// ErrNoDaemon is in the error of a call to a socket on which nobody listens.
var ErrNoDaemon = errors.New("no daemon is running on this machine")

type wrapped struct {
	err  error
	path string
}

func (w wrapped) Error() string { return w.err.Error() + " (socket " + w.path + ")" }
func (w wrapped) Unwrap() error { return w.err }

// Close ends the connection; a request under way is cancelled at the daemon.
func (c *Client) Close() error { return c.c.Close() }

// SetDeadline bounds all later reads and writes.
func (c *Client) SetDeadline(t time.Time) error { return c.c.SetDeadline(t) }

// Start sends a request.
func (c *Client) Start(verb string, body []byte) error {
	err := writeFrame(c.c, frameRequest, wire.MustMarshal(request{verb, body}), nil)
	if errors.Is(err, syscall.EPIPE) || errors.Is(err, syscall.ECONNRESET) {
		// The daemon has turned the connection away; what it said is still there.
		if typ, b, files, rerr := c.read(); rerr == nil {
			closeAll(files)
			if typ == frameError {
				return decodeFailure(b)
			}
		}
	}
	return c.gone(err)
}

// Send sends a message to the request under way.
func (c *Client) Send(b []byte) error { return c.gone(writeFrame(c.c, frameMessage, b, nil)) }

// read reads a frame and the descriptors that come with it; none with an error.
func (c *Client) read() (typ byte, b []byte, files []*os.File, err error) {
	t := taker{c: c.c}
	if typ, b, err = readFrame(&t, MaxFrame); err != nil {
		closeAll(t.files)
		return 0, nil, nil, err
	}
	return typ, b, t.files, nil
}

// Recv returns the next message of the answer, with the descriptors that came
// with it (the caller's); io.EOF after success, the request's error otherwise.
func (c *Client) Recv() ([]byte, []*os.File, error) {
	typ, b, files, err := c.read()
	if err != nil {
		return nil, nil, c.gone(err)
	}
	switch typ {
	case frameMessage:
		return b, files, nil
	case frameDone:
		closeAll(files)
		return nil, nil, io.EOF
	case frameError:
		closeAll(files)
		return nil, nil, decodeFailure(b)
	}
	closeAll(files)
	return nil, nil, errs.E(errs.Corrupt, "", "", "the daemon's answer is malformed")
}

// Call sends a request and returns the last message of its answer. The context
// bounds it.
func (c *Client) Call(ctx context.Context, verb string, body []byte) ([]byte, error) {
	stop := context.AfterFunc(ctx, func() { c.c.SetDeadline(time.Unix(1, 0)) })
	defer stop()
	if err := c.Start(verb, body); err != nil {
		return nil, err
	}
	var last []byte
	for {
		b, files, err := c.Recv()
		closeAll(files)
		switch {
		case err == io.EOF:
			return last, nil
		case err != nil && ctx.Err() == context.Canceled:
			return nil, errs.E(errs.Interrupted, "", "", "the request was canceled")
		case err != nil && ctx.Err() != nil:
			return nil, errs.E(errs.Timeout, "", "", "the daemon did not answer in time")
		case err != nil:
			return nil, err
		}
		last = b
	}
}

// gone gives the failures of the connection itself their class.
func (c *Client) gone(err error) error {
	var e *errs.Error
	if err == nil || errors.As(err, &e) {
		return err
	}
	if errors.Is(err, os.ErrDeadlineExceeded) {
		return errs.E(errs.Timeout, "", "", "the daemon did not answer in time")
	}
	return &errs.Error{Class: errs.Unavailable, Err: errors.New("the connection to the daemon was lost (" + err.Error() + ")")}
}
