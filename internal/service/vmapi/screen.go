package vmapi

import (
	"context"
	"io"
	"net"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/job/proto"
)

// streamScreen leads to a guest's VNC server. The caller sends a consoleHello, and gets a string that is empty unless
// it explains a refusal. Plain bytes follow in both directions.
const streamScreen = "vm.screen"

// screenChunk bounds the data in one message to a viewer, in bytes.
const screenChunk = 64 << 10

// serveScreen is the side of the guest's node.
func (sv *Server) serveScreen(ctx context.Context, _ ids.Node, conn net.Conn) {
	defer conn.Close()
	t := &proto.Conn{Conn: conn}
	conn.SetReadDeadline(time.Now().Add(proto.HelloTimeout))
	var hello consoleHello
	if t.Recv(&hello) != nil {
		return
	}
	var screen net.Conn
	m, err := sv.cfg.Manager.Machine(hello.Job, hello.UID)
	if err == nil {
		screen, err = m.Screen(ctx)
	}
	if err != nil {
		_ = t.Send(errs.Line(err)) // the caller fails without it too
		return
	}
	defer screen.Close()
	if t.Send("") != nil {
		return
	}
	conn.SetDeadline(time.Time{})
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	context.AfterFunc(ctx, func() {
		conn.SetDeadline(time.Unix(1, 0))
		screen.Close()
	})
	go func() {
		defer cancel()
		io.Copy(screen, conn)
	}()
	io.Copy(conn, screen)
}

// Screen implements api.VMsServer.
func (sv *Server) Screen(stream consoleStream) error {
	ctx, cancel := context.WithCancel(stream.Context())
	defer cancel()
	first, err := stream.Recv()
	if err != nil {
		return err
	}
	conn, err := sv.dialScreen(ctx, first.Name)
	if err != nil {
		return err
	}
	defer conn.Close()
	context.AfterFunc(ctx, func() { conn.SetDeadline(time.Unix(1, 0)) })
	go func() {
		defer cancel()
		for in, err := first, error(nil); err == nil; in, err = stream.Recv() {
			if _, err := conn.Write(in.Data); err != nil {
				return
			}
		}
	}()
	for buf := make([]byte, screenChunk); ; {
		n, err := conn.Read(buf)
		if n == 0 && err != nil {
			return nil // the guest has moved or stopped, or the viewer has left
		} else if err := stream.Send(&api.VMOutput{Data: buf[:n]}); err != nil {
			return err
		}
	}
}

func (sv *Server) dialScreen(ctx context.Context, name string) (net.Conn, error) {
	sv.sync(ctx)
	s, err := sv.attachable(ctx, name)
	if err != nil {
		return nil, err
	}
	j := sv.job(s)
	if j.State != jobstate.Running {
		return nil, errs.E(errs.Unavailable, "", "", "virtual machine %q is not running", name).WithRemedy("unum vm list")
	}
	ctx, cancel := context.WithTimeout(ctx, proto.DialTimeout)
	defer cancel()
	conn, err := sv.cfg.RPC.Dial(ctx, j.Node, streamScreen)
	if err != nil {
		return nil, errs.Wrap(err, "open the screen on node", j.Node.String())
	}
	t := &proto.Conn{Conn: conn}
	conn.SetReadDeadline(time.Now().Add(proto.HelloTimeout))
	var refusal string
	if err = t.Send(consoleHello{j.ID, s.Owner}); err == nil {
		err = t.Recv(&refusal)
	}
	if refusal != "" {
		err = errs.E(errs.Unavailable, "", "", "%s", refusal)
	}
	if err != nil {
		conn.Close()
		return nil, errs.Wrap(err, "open the screen on node", j.Node.String())
	}
	conn.SetDeadline(time.Time{})
	return conn, nil
}
