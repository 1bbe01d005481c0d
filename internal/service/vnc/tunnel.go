// Package vnc serves the screen of a virtual machine to VNC viewers on a local port. It runs in the process of
// unum vm screen. A viewer first proves that it knows the tunnel's password (rfb.go). Only then does the tunnel open
// a stream through the control API to QEMU's VNC server, and copy bytes in both directions.
package vnc

import (
	"context"
	"crypto/rand"
	"fmt"
	"io"
	"net"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/control/api"
)

const (
	// firstScreenPort is that of VNC's display 0. Many viewers take the next hundred as display numbers.
	firstScreenPort, screenPorts = 5900, 100
	// maxConnections bounds the connections that are served at once. Others wait.
	maxConnections = 32
	// loginLimit is how long a viewer's user has to type the password.
	loginLimit = 2 * time.Minute
	// refusalPause is how long a refused connection keeps its place. With maxConnections, it makes the guessing of a
	// password of 40 bits take centuries.
	refusalPause = time.Second
)

// Tunnel is a port of the loopback interface that leads to the screen of one virtual machine.
type Tunnel struct {
	Password string // random, and new for each tunnel

	listener net.Listener
	vms      api.VMsClient
	machine  string
}

// Listen checks that the caller can open the machine's screen, and listens on a port, or for 0 on that of a free display.
func Listen(ctx context.Context, vms api.VMsClient, machine string, port int) (*Tunnel, error) {
	trial, end := context.WithCancel(ctx)
	_, err := openScreen(trial, vms, machine)
	if end(); err != nil {
		return nil, err
	}
	l, err := listenLocally(port)
	if err != nil {
		return nil, err
	}
	return &Tunnel{Password: strings.ToLower(rand.Text()[:passwordLength]), listener: l, vms: vms, machine: machine}, nil
}

// Addr returns the address for viewers.
func (t *Tunnel) Addr() net.Addr { return t.listener.Addr() }

// Close stops listening.
func (t *Tunnel) Close() error { return t.listener.Close() }

// Serve serves viewers until ctx ends. It calls disconnected, perhaps concurrently, for each viewer that is refused or
// loses the screen.
func (t *Tunnel) Serve(ctx context.Context, disconnected func(error)) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	context.AfterFunc(ctx, func() { t.Close() })
	var viewers errgroup.Group
	viewers.SetLimit(maxConnections)
	for {
		viewer, err := t.listener.Accept()
		if ctx.Err() != nil {
			return nil
		} else if err != nil {
			return err
		}
		viewers.Go(func() error {
			if err := serveViewer(ctx, viewer, t.vms, t.machine, t.Password); err != nil {
				disconnected(err)
				clock.Sleep(ctx, refusalPause)
			}
			return nil
		})
	}
}

// listenLocally listens on a port of the loopback, or for 0 on that of a free display.
func listenLocally(port int) (l net.Listener, err error) {
	count := 1
	if port == 0 {
		port, count = firstScreenPort, screenPorts
	}
	for i := range count {
		if l, err = net.Listen("tcp4", fmt.Sprint("127.0.0.1:", port+i)); err == nil {
			break
		}
	}
	return l, err
}

// serveViewer returns nil if an authenticated viewer has left.
func serveViewer(ctx context.Context, viewer net.Conn, vms api.VMsClient, name, password string) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	context.AfterFunc(ctx, func() { viewer.Close() })
	viewer.SetDeadline(time.Now().Add(loginLimit))
	if err := authenticate(viewer, password); err != nil {
		return err
	}
	viewer.SetDeadline(time.Time{})
	server, err := openScreen(ctx, vms, name)
	if err != nil {
		return err
	}
	go func() {
		defer cancel()
		io.Copy(server, viewer)
	}()
	if _, err := io.Copy(viewer, server); ctx.Err() != nil {
		return nil
	} else if err != nil {
		return err
	}
	return errs.E(errs.Unavailable, "", "", "the guest has moved or stopped, or another viewer has taken over")
}

// screen is a connection to a guest's VNC server.
type screen struct {
	stream api.VMs_ScreenClient
	unread []byte
}

// openScreen returns a connection whose handshake is complete. It ends with ctx.
func openScreen(ctx context.Context, vms api.VMsClient, name string) (*screen, error) {
	stream, err := vms.Screen(ctx)
	if err != nil {
		return nil, err
	}
	_ = stream.Send(&api.VMInput{Name: name}) // Recv has the reason for a failure
	s := &screen{stream: stream}
	return s, greetServer(s)
}

func (s *screen) Read(b []byte) (int, error) {
	for len(s.unread) == 0 {
		out, err := s.stream.Recv()
		if err != nil {
			return 0, err
		}
		s.unread = out.Data
	}
	n := copy(b, s.unread)
	s.unread = s.unread[n:]
	return n, nil
}

func (s *screen) Write(b []byte) (int, error) {
	if err := s.stream.Send(&api.VMInput{Data: b}); err != nil {
		return 0, err
	}
	return len(b), nil
}
