package ifaddr

import (
	"errors"
	"net"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

func TestTickle(t *testing.T) {
	cable(t)
	ip(t, "link set dev lo up")
	l, err := net.ListenTCP("tcp4", &net.TCPAddr{IP: own.AsSlice(), Port: 80})
	must(t, err)
	defer l.Close()
	var conns []Connection
	connect := func() (client, server *net.TCPConn) {
		client, err := net.DialTCP("tcp4", nil, l.Addr().(*net.TCPAddr))
		must(t, err)
		server, err = l.AcceptTCP()
		must(t, errors.Join(err, client.SetKeepAlive(false), client.SetDeadline(time.Now().Add(time.Minute))))
		t.Cleanup(func() { client.Close(); server.Close() })
		conns = append(conns, Connection{80, own.As4(), client.LocalAddr().(*net.TCPAddr).AddrPort().Port()})
		return client, server
	}
	served, server := connect()
	waiting, dead := connect()
	raw, err := dead.SyscallConn()
	must(t, err)
	must(t, raw.Control(func(fd uintptr) { err = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_REPAIR, 1) }))
	must(t, errors.Join(err, dead.Close())) // in repair mode it sends nothing

	must(t, Tickle(own, conns))
	b := make([]byte, 1)
	if _, err := waiting.Read(b); !errors.Is(err, unix.ECONNRESET) {
		t.Errorf("the client of the dead server: %v", err)
	}
	_, err = server.Write(b)
	must(t, err)
	_, err = served.Read(b)
	must(t, err)
}
