package fdstore

import (
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/testenv"
)

func TestMain(m *testing.M) {
	KeeperMain()
	os.Exit(m.Run())
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func controlSocket(t *testing.T) string {
	dir := must(os.MkdirTemp("", "fds")) // the path of a socket must be short
	t.Cleanup(func() { os.RemoveAll(dir) })
	return filepath.Join(dir, "control")
}

func listenAnywhere() (net.Listener, error) { return net.Listen("tcp", "127.0.0.1:0") }

// passListener leaves a listener with a keeper, and returns its address.
func passListener(t *testing.T, control string, keep time.Duration) string {
	var old Store
	l := must(old.Listen("web", listenAnywhere))
	defer l.Close()
	must(old.Listen("closed", listenAnywhere)).Close()
	if err := old.PassOn(control, keep); err != nil {
		t.Fatal(err)
	}
	return l.Addr().String()
}

func refused(addr string) bool {
	c, err := net.Dial("tcp", addr)
	if err == nil {
		c.Close()
	}
	return errors.Is(err, syscall.ECONNREFUSED)
}

func TestListenerReachesOneSuccessor(t *testing.T) {
	control := controlSocket(t)
	addr := passListener(t, control, time.Minute)
	client := must(net.Dial("tcp", addr))
	io.WriteString(client, "early")
	client.Close()
	if mode := must(os.Stat(keeperPath(control))).Mode().Perm(); mode != 0o600 {
		t.Errorf("the keeper's socket has mode %o", mode)
	}
	var next, late Store
	if err := errors.Join(next.Inherit(control), late.Inherit(control)); err != nil {
		t.Fatal(err)
	}
	if len(next.inherited) != 1 || len(late.inherited) != 0 {
		t.Fatalf("inherited: %v, and then %v", next.inherited, late.inherited)
	}
	l := must(next.Listen("web", func() (net.Listener, error) { return nil, errors.New("not inherited") }))
	c := must(l.Accept())
	defer c.Close()
	if got := must(io.ReadAll(c)); string(got) != "early" {
		t.Errorf("%q", got)
	}
	if l.Close(); !refused(addr) {
		t.Error("another copy of the listener is open")
	}
}

func TestManyItemsKeepTheirSockets(t *testing.T) {
	const items = batchSize + 7
	control := controlSocket(t)
	var old, next Store
	for range items {
		a, b := must(net.ListenUDP("udp", &net.UDPAddr{IP: net.IPv4(127, 0, 0, 1)})), must(net.ListenUDP("udp", &net.UDPAddr{IP: net.IPv4(127, 0, 0, 1)}))
		if err := errors.Join(old.Add("pair", fmt.Append(nil, a.LocalAddr(), b.LocalAddr()), a, b), a.Close(), b.Close()); err != nil {
			t.Fatal(err)
		}
	}
	if err := errors.Join(old.PassOn(control, time.Minute), next.Inherit(control)); err != nil {
		t.Fatal(err)
	}
	all := next.Claim("pair")
	if len(all) != items || next.Claim("pair") != nil {
		t.Fatalf("%d items, or they can be claimed twice", len(all))
	}
	for _, it := range all {
		a, b := must(net.FilePacketConn(it.Files[0])), must(net.FilePacketConn(it.Files[1]))
		if got := fmt.Sprint(a.LocalAddr(), b.LocalAddr()); got != string(it.Data) {
			t.Errorf("the item for %s has %s", it.Data, got)
		}
		a.Close()
		b.Close()
		it.Close()
	}
}

func TestKeeperGivesUp(t *testing.T) {
	addr := passListener(t, controlSocket(t), time.Millisecond)
	testenv.Await(t, "the keeper has waited long enough", func() bool { return refused(addr) })
}
