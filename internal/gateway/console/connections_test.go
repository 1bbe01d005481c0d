package console

import (
	"bufio"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/testenv"
)

// peer is one connection to the console.
type peer struct {
	net.Conn
	v *visitor
}

// connect dials from the address 127.0.0.host.
func (v *visitor) connect(host int) peer {
	dialer := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 0, 0, byte(host))}}
	c, err := dialer.Dial("tcp", strings.TrimPrefix(v.base, "http://"))
	v.must(err)
	v.t.Cleanup(func() { c.Close() })
	return peer{c, v}
}

func (p peer) get(path string) error {
	p.SetDeadline(time.Now().Add(keepAlive / 2)) // before idle connections make room by themselves
	if err := p.v.request("GET "+path, nil).Write(p); err != nil {
		return err
	}
	resp, err := http.ReadResponse(bufio.NewReader(p), nil)
	if err == nil {
		_, err = io.Copy(io.Discard, resp.Body)
	}
	return err
}

func TestConnectionsCannotBeFilled(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Console)
	const public, private = "/icon.svg", "/api/session"
	for name, crowd := range map[string]struct {
		hosts int
		path  string
	}{"one address": {1, public}, "many addresses": {100, public}, "another user": {1, private}} {
		t.Run(name, func(t *testing.T) {
			r := newRig(t)
			ana, other := r.visitor(1000), r.visitor(2000)
			working, loggingIn, first := ana.connect(1), ana.connect(200), other.connect(1)
			r.must(working.get(private))
			r.must(loggingIn.get(public))
			r.must(first.get(crowd.path))
			for i := range maxConnections {
				r.must(other.connect(1 + i%crowd.hosts).get(crowd.path))
			}
			if first.get(crowd.path) == nil {
				t.Error("the oldest connection of the crowd is still open")
			}
			r.must(working.get(private))
			if crowd.hosts == 1 {
				r.must(loggingIn.get(public))
			}
			r.visitor(3000).want(200, "GET "+private, "")
		})
	}
}
