package vm

import (
	"context"
	"crypto/rand"
	"fmt"
	"net"
	"os"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
)

// withSocket calls f with the address of a socket in the job's directory, whose own path may be too long for one.
func withSocket[T any](dir, name string, f func(*net.UnixAddr) (*T, error)) (*T, error) {
	d, err := os.Open(dir)
	if err != nil {
		return nil, err
	}
	defer d.Close()
	return f(&net.UnixAddr{Net: "unix", Name: fmt.Sprintf("/proc/self/fd/%d/%s", d.Fd(), name)})
}

// listen returns a listening socket for QEMU to inherit.
func listen(dir, name string) (*os.File, error) {
	return withSocket(dir, name, func(addr *net.UnixAddr) (*os.File, error) {
		l, err := net.ListenUnix("unix", addr)
		if err != nil {
			return nil, err
		}
		l.SetUnlinkOnClose(false)
		defer l.Close()
		return l.File()
	})
}

// dial does not wait for QEMU.
func dial(dir, name string) (*net.UnixConn, error) {
	return withSocket(dir, name, func(addr *net.UnixAddr) (*net.UnixConn, error) { return net.DialUnix("unix", nil, addr) })
}

// monitor returns the task's one connection to QEMU, which ends with QEMU or with Wait.
func (t *task) monitor(ctx context.Context) (*monitor, error) {
	select {
	case t.dialling <- struct{}{}:
		defer func() { <-t.dialling }()
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
	if m := t.qmp.Load(); m != nil {
		select {
		case <-m.closed:
		default:
			return m, nil
		}
	}
	conn, err := dial(t.dir, monitorSocket)
	if err != nil {
		return nil, errGone
	}
	m := newMonitor(conn, t.d.Patience)
	if err := m.call(ctx, "qmp_capabilities", nil, nil); err != nil {
		conn.Close()
		return nil, err
	}
	t.qmp.Store(m)
	return m, nil
}

func (t *task) call(ctx context.Context, command string, args object, result any, fds ...int) error {
	m, err := t.monitor(ctx)
	if err != nil {
		return err
	}
	return m.call(ctx, command, args, result, fds...)
}

// Console implements driver.Machine. QEMU serves one connection at a time.
func (t *task) Console() (net.Conn, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if !t.claimed {
		return nil, errs.E(errs.Unavailable, "", "", "the virtual machine is starting")
	}
	if t.console != nil {
		t.console.Close()
	}
	conn, err := dial(t.dir, consoleSocket)
	if err != nil {
		return nil, errs.E(errs.Unavailable, "", "", "QEMU does not serve its console")
	}
	t.console = conn
	return conn, nil
}

// Screen implements driver.Machine. QEMU's VNC server does not listen, and gets each connection as a descriptor.
func (t *task) Screen(ctx context.Context) (net.Conn, error) {
	if t.Accelerator() == "" {
		return nil, errs.E(errs.Unavailable, "", "", "the virtual machine is starting")
	}
	var servers []struct{ Clients []struct{} }
	switch err := t.call(ctx, "query-vnc-servers", nil, &servers); {
	case err != nil:
		return nil, err
	case len(servers) > 0 && len(servers[0].Clients) >= maxViewers:
		return nil, errs.E(errs.Busy, "", "", "the screen already has %d viewers", maxViewers)
	}
	name := "screen" + rand.Text()
	f, err := t.socketPair(ctx, name)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	if err := t.call(ctx, "add_client", object{"protocol": "vnc", "fdname": name}, nil); err != nil {
		return nil, err
	}
	return net.FileConn(f)
}

// maxViewers bounds the connections to one screen.
const maxViewers = 8

// socketPair gives QEMU one end of a connection under a name, and returns the other.
func (t *task) socketPair(ctx context.Context, name string) (*os.File, error) {
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
	if err != nil {
		return nil, err
	}
	defer unix.Close(pair[1])
	if err := t.call(ctx, "getfd", object{"fdname": name}, nil, pair[1]); err != nil {
		unix.Close(pair[0])
		return nil, err
	}
	return os.NewFile(uintptr(pair[0]), name), nil
}

// disconnect frees the sockets for the next daemon.
func (t *task) disconnect() {
	if m := t.qmp.Load(); m != nil {
		m.conn.Close()
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.console != nil {
		t.console.CloseWrite() // its reader still gets the last output
	}
}
