package proxy

import (
	"context"
	"io"
	"net"
	"testing"
	"time"
)

// connectedSocket returns the proxy's side of a connection, and its peer.
func connectedSocket(t *testing.T) (*socket, *net.TCPConn) {
	l := must(net.Listen("tcp", "127.0.0.1:0"))
	defer l.Close()
	peer := must(net.Dial("tcp", l.Addr().String())).(*net.TCPConn)
	t.Cleanup(func() { peer.Close() })
	c := must(l.Accept()).(*net.TCPConn)
	c.SetLinger(0)
	return newSocket(c, nil), peer
}

func TestSlowClientGetsTheWholeResponse(t *testing.T) {
	t.Parallel()
	const size = 1 << 20
	front, client := connectedSocket(t)
	back, replica := connectedSocket(t)
	client.SetReadBuffer(size / 8)
	go func() {
		replica.Write(make([]byte, size))
		replica.Close()
	}()
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		result := (&relay{clientWait: brief / 10}).run(context.Background(), front, back, nil, nil)
		front.release(result == clean)
		back.release(result == clean)
	}()
	select {
	case <-ended:
		t.Error("the relay ended before the client had the response")
	case <-time.After(2 * brief):
	}
	if n, err := io.Copy(io.Discard, client); n != size || err != nil {
		t.Errorf("%d of %d bytes, %v", n, size, err)
	}
	<-ended // although the client never closes
}
