package sitelink

import (
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"strings"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/printable"
	"github.com/unum-os/unum/internal/base/wire"
)

const (
	// dialLimit bounds the attempt at one address.
	dialLimit = 6 * time.Second
	// maxMessage bounds a request or reply, in bytes.
	maxMessage = 256 << 10
	// maxErrorText bounds the bytes of a peer's error.
	maxErrorText = 600
	// maxHeader bounds the name of a method, or an error, in bytes.
	maxHeader = 32 << 10
)

// header precedes each message. A request has Method, and a failure has Text.
type header struct {
	Method string     `cbor:"1,keyasint,omitempty"`
	Class  errs.Class `cbor:"2,keyasint,omitempty"`
	Text   string     `cbor:"3,keyasint,omitempty"`
}

// Send writes a message, or else the failure.
func Send(w io.Writer, message any, failure error) error {
	if failure != nil {
		return wire.WriteFrame(w, 0, wire.MustMarshal(header{Class: errs.ClassOf(failure), Text: errs.Line(failure)}), nil)
	}
	return wire.WriteFrame(w, 0, nil, wire.MustMarshal(message))
}

// Receive reverses Send.
func Receive(r io.Reader, message any) error {
	_, body, err := receive(r, maxMessage)
	if err != nil {
		return err
	}
	return wire.Unmarshal(body, message)
}

// remoteError is a failure as the other site has reported it.
type remoteError struct {
	class errs.Class
	text  string
}

func (e remoteError) Error() string { return e.text }

// RemoteClass returns the class that the other site claims for an error, or Unknown if the error is not that site's.
func RemoteClass(err error) errs.Class {
	var remote remoteError
	if errors.As(err, &remote) {
		return remote.class
	}
	return errs.Unknown
}

func receive(r io.Reader, limit int) (method string, body []byte, _ error) {
	f, err := wire.ReadFrame(r, limit)
	if err != nil {
		return "", nil, broken(err)
	}
	var h header
	if len(f.Header) > maxHeader {
		return "", nil, errs.E(errs.Corrupt, "", "", "the other site has sent an invalid message")
	} else if len(f.Header) > 0 {
		err = wire.Unmarshal(f.Header, &h)
	}
	if err == nil && h.Text != "" {
		answer := remoteError{h.Class, printable.String(h.Text[:min(len(h.Text), maxErrorText)])}
		if h.Class != errs.Unauthorized { // any other class could pass for a local result
			h.Class = errs.Unavailable
		}
		err = errs.E(h.Class, "", "", "the other site answers: %w", answer)
	}
	return h.Method, f.Body, err
}

func broken(err error) error { return errs.E(errs.Unavailable, "", "", "the link has broken: %v", err) }

// Hello is the dialling end's first message. The reply is empty.
type Hello struct {
	// Secret redeems an invitation. The connection then ends.
	Secret []byte `cbor:"1,keyasint,omitempty"`
}

// Dial returns a connection to the first address at which the peer accepts a Hello.
func Dial(ctx context.Context, id Identity, peer PublicKey, addrs []string, hello Hello) (net.Conn, error) {
	conf, err := id.TLS()
	if err != nil {
		return nil, err
	}
	conf.ServerName = peer.ServerName()
	conf.VerifyConnection = func(cs tls.ConnectionState) error {
		if PeerKey(cs) != peer {
			return errors.New("another server answers there")
		}
		return nil
	}
	var failures []string
	for _, addr := range addrs {
		conn, err := dialOne(ctx, conf, addr, hello)
		if err == nil || errs.Has(err, errs.Unauthorized) {
			return conn, err
		}
		failures = append(failures, addr+": "+errs.Line(err))
	}
	return nil, errs.E(errs.Unavailable, "", "", "%s", strings.Join(failures, "; "))
}

func dialOne(ctx context.Context, conf *tls.Config, addr string, hello Hello) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, dialLimit)
	defer cancel()
	conn, err := (&tls.Dialer{Config: conf}).DialContext(ctx, "tcp", addr)
	var op *net.OpError
	switch {
	case err != nil && ctx.Err() != nil:
		return nil, errors.New("no answer")
	case errors.As(err, &op) && op.Op == "remote error":
		return nil, errors.New("the link or invitation is unknown there")
	case op != nil:
		return nil, errors.New(op.Err.Error())
	case err != nil:
		return nil, err
	}
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	if err = Send(conn, hello, nil); err == nil {
		err = Receive(conn, &struct{}{})
	}
	if err != nil {
		conn.Close()
		return nil, err
	}
	return conn, nil
}
