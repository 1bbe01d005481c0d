package rpc

import (
	"context"
	"io"
	"net"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/testenv"
)

// A peer that is too busy to complete a handshake within dialLimit gets more time in the second attempt.
func TestSlowHandshakeSucceedsWhenRepeated(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Cluster)
	t.Parallel()
	n := newLAN(t)
	a := n.start(1, nil, echo)
	n.start(2, nil, echo)
	direct := a.cfg.Resolve(2)[0]
	slow, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer slow.Close()
	go func() {
		for {
			in, err := slow.Accept()
			if err != nil {
				return
			}
			go delay(t.Context(), in, direct)
		}
	}()
	for _, again := range []bool{false, true} {
		l, _, err := a.connect(2, []string{slow.Addr().String()}, laneCall, again)
		if (err == nil) != again {
			t.Fatalf("again=%v: %v", again, err)
		} else if again {
			l.close(io.EOF)
		}
	}
}

// delay forwards a connection, beginning just after dialLimit.
func delay(ctx context.Context, in net.Conn, to string) {
	defer in.Close()
	if !clock.Sleep(ctx, dialLimit+200*time.Millisecond) {
		return
	}
	if out, err := net.Dial("tcp", to); err == nil {
		defer out.Close()
		go io.Copy(in, out)
		io.Copy(out, in)
	}
}
