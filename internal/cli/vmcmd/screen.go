package vmcmd

import (
	"context"
	"crypto/rand"
	"fmt"
	"io"
	"net"
	"strings"
	"time"

	"github.com/spf13/cobra"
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

func screenCommand() *cobra.Command {
	cmd := &cobra.Command{Use: "screen NAME", Short: "Open a tunnel to a guest's screen for a VNC viewer", Args: cobra.ExactArgs(1),
		Long: `Serve the screen, keyboard and pointer of your virtual machine on a port of 127.0.0.1 until Ctrl-C. The command prints
the port and a new password for your VNC viewer. When the guest moves, connect the viewer again.`,
		Example: "  unum vm screen dev\n  ssh -t -L 5901:127.0.0.1:5901 alpha unum vm screen dev --port 5901"}
	port := cmd.Flags().Uint16("port", 0, "the local `PORT` (default: the first free one from 5900)")
	cmd.RunE = run(func(cmd *cobra.Command, vms api.VMsClient, name string) error {
		ctx, cancel := context.WithCancel(cmd.Context())
		defer cancel()
		trial, end := context.WithCancel(ctx)
		_, err := openScreen(trial, vms, name)
		if end(); err != nil {
			return err
		}
		l, err := listenLocally(int(*port))
		if err != nil {
			return err
		}
		context.AfterFunc(ctx, func() { l.Close() })
		password := strings.ToLower(rand.Text()[:passwordLength])
		if _, err := fmt.Fprintf(cmd.OutOrStdout(), "address:  %v\npassword: %s\n", l.Addr(), password); err != nil {
			return err
		}
		cmd.PrintErrln("connect a VNC viewer; Ctrl-C closes the tunnel")
		var viewers errgroup.Group
		viewers.SetLimit(maxConnections)
		for {
			viewer, err := l.Accept()
			if ctx.Err() != nil {
				return nil
			} else if err != nil {
				return err
			}
			viewers.Go(func() error {
				if err := serveViewer(ctx, viewer, vms, name, password); err != nil {
					cmd.PrintErrln("unum: a viewer is disconnected:", errs.Line(err))
					clock.Sleep(ctx, refusalPause)
				}
				return nil
			})
		}
	})
	return cmd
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
