package rpc

import (
	"io"
	"net"
	"testing"
	"time"

	"github.com/hashicorp/yamux"

	"github.com/unum-os/unum/internal/base/errs"
)

// slowClose holds a session in the middle of its shutdown.
type slowClose struct {
	net.Conn
	proceed <-chan struct{}
}

func (c slowClose) Close() error {
	<-c.proceed
	return c.Conn.Close()
}

func TestStreamsDoNotSpinDuringAShutdown(t *testing.T) {
	near, far := net.Pipe()
	go io.Copy(io.Discard, far)
	l := &link{raw: newRawConn(near, callBuffer, &counts{})}
	l.conn = slowClose{l.raw, t.Context().Done()}
	session, err := yamux.Client(newMuxConn(l), nil)
	if err != nil {
		t.Fatal(err)
	}
	ys, err := session.OpenStream()
	if err != nil {
		t.Fatal(err)
	}
	s, ended := &stream{ys: muxStream{ys, &l.waiters}}, make(chan error, 3)
	go func() { _, err := s.Write(make([]byte, streamWindow)); ended <- err }()
	go func() {
		for range 2 {
			s.SetReadDeadline(time.Time{})
			_, err := s.Read(make([]byte, 1))
			ended <- err
		}
	}()
	until(t, time.Minute, "a read and a write are in progress", func() bool {
		l.waiters.mu.Lock()
		defer l.waiters.mu.Unlock()
		return l.waiters.streams[ys] == 2
	})
	go session.Close()
	until(t, 20*time.Second, "they end, and so does a later read", func() bool { return len(ended) == cap(ended) })
	for range cap(ended) {
		if err := <-ended; !errs.Has(err, errs.Unavailable) {
			t.Errorf("got %v, want a lost connection", err)
		}
	}
}
