package vmapi

import (
	"context"
	"errors"
	"net"
	"slices"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
	"google.golang.org/grpc"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/job/proto"
	"github.com/unum-os/unum/internal/service/servicestate"
)

// streamConsole leads to a guest's serial port. The caller sends a consoleHello and then plain input. The guest's
// node answers with consoleOutputs, of which the first is empty.
const streamConsole = "vm.console"

// consoleChunk bounds the output in one message, in bytes.
const consoleChunk = 16 << 10

// takenEvery is the pause between two checks whether QEMU has read the input.
const takenEvery = 20 * time.Millisecond

type consoleHello struct {
	Job ids.Job `cbor:"1,keyasint"`
	UID uint32  `cbor:"2,keyasint"`
}

type consoleOutput struct {
	Data     []byte `cbor:"1,keyasint,omitempty"`
	Replaced bool   `cbor:"2,keyasint,omitempty"` // another console has connected
	// Delivered and Discarded are those of api.VMOutput.
	Delivered uint32 `cbor:"3,keyasint,omitempty"`
	Discarded bool   `cbor:"4,keyasint,omitempty"`
}

type consoleStream = grpc.BidiStreamingServer[api.VMInput, api.VMOutput]

// serveConsole is the side of the guest's node. It drops a reader that falls behind, because the guest would wait for it.
func (sv *Server) serveConsole(ctx context.Context, _ ids.Node, conn net.Conn) {
	defer conn.Close()
	t := &proto.Conn{Conn: conn}
	conn.SetReadDeadline(time.Now().Add(proto.HelloTimeout))
	var hello consoleHello
	if t.Recv(&hello) != nil {
		return
	}
	conn.SetReadDeadline(time.Time{})
	defer conn.SetReadDeadline(time.Unix(1, 0))
	m, err := sv.cfg.Manager.Machine(hello.Job, hello.UID)
	if err != nil {
		return
	}
	serial, err := m.Console()
	if err != nil {
		return
	}
	defer serial.Close()
	interrupt := func() { serial.SetDeadline(time.Unix(1, 0)) }
	defer context.AfterFunc(ctx, interrupt)()
	var sending sync.Mutex
	send := func(out consoleOutput) bool {
		sending.Lock()
		defer sending.Unlock()
		return t.Send(out) == nil
	}
	feeding, stop := context.WithCancel(ctx)
	defer stop()
	var feeder sync.WaitGroup
	feeder.Go(func() {
		defer interrupt()
		for buf := make([]byte, consoleChunk); ; {
			n, err := conn.Read(buf)
			if err != nil || !deliver(feeding, serial, buf[:n]) || !send(consoleOutput{Delivered: uint32(n)}) {
				return
			}
		}
	})
	for buf, n := make([]byte, consoleChunk), 0; send(consoleOutput{Data: buf[:n]}); {
		if n, err = serial.Read(buf); err != nil {
			stop()
			conn.SetReadDeadline(time.Unix(1, 0))
			feeder.Wait() // it confirms the input that has powered the guest off
			send(consoleOutput{Replaced: errors.Is(err, net.ErrClosed), Discarded: errors.Is(err, syscall.ECONNRESET)})
			return
		}
	}
}

// deliver writes input and waits until QEMU has read it, which QEMU does only as fast as the guest.
func deliver(ctx context.Context, serial net.Conn, input []byte) bool {
	raw, err := serial.(syscall.Conn).SyscallConn()
	if err == nil {
		_, err = serial.Write(input)
	}
	for waiting := true; err == nil && waiting; {
		waiting = clock.Sleep(ctx, takenEvery)
		var unread int
		if raw.Control(func(fd uintptr) { unread, err = unix.IoctlGetInt(int(fd), unix.SIOCOUTQ) }) != nil {
			return false
		} else if unread == 0 {
			return err == nil
		}
	}
	return false
}

// Console implements api.VMsServer.
func (sv *Server) Console(stream consoleStream) error {
	ctx := stream.Context()
	first, err := stream.Recv()
	if err != nil {
		return err
	}
	input := make(chan []byte)
	go func() {
		for in, err := first, error(nil); err == nil; in, err = stream.Recv() {
			select {
			case input <- in.Data:
			case <-ctx.Done():
				return
			}
		}
	}()
	sv.sync(ctx)
	for again := false; ; again = true {
		s, err := sv.attachable(ctx, first.Name)
		if again && errs.Has(err, errs.NotFound) {
			return nil
		} else if err != nil {
			return err
		}
		if j := sv.job(s); j.State == jobstate.Running {
			if err := sv.relayConsole(stream, input, j.Node, consoleHello{j.ID, s.Owner}); err != nil {
				return err
			}
		}
		if !clock.Sleep(ctx, watchEvery) {
			return ctx.Err()
		}
	}
}

// attachable returns a machine whose console and screen the caller may use. One that is stopped is class NotFound.
func (sv *Server) attachable(ctx context.Context, name string) (*servicestate.Service, error) {
	peer := api.Peer(ctx)
	s, err := sv.cfg.Services.Managed(ctx, name, true)
	switch {
	case err != nil:
		return nil, err
	case stopped(s):
		return nil, errs.E(errs.NotFound, "", "", "virtual machine %q is stopped", s.Name).WithRemedy("unum vm start %s", s.Name)
	case peer.UID != 0 && peer.UID != s.Owner && !slices.Contains(peer.Also, s.Owner): // not even an administrator
		return nil, errs.E(errs.Permission, "", "", "virtual machine %q belongs to another user", s.Name)
	}
	return s, nil
}

// relayConsole returns nil when the guest is not, or no longer, reachable on a node.
func (sv *Server) relayConsole(stream consoleStream, input <-chan []byte, node ids.Node, hello consoleHello) error {
	ctx, cancel := context.WithCancel(stream.Context())
	defer cancel()
	dialling, stop := context.WithTimeout(ctx, proto.DialTimeout)
	defer stop()
	conn, err := sv.cfg.RPC.Dial(dialling, node, streamConsole)
	if err != nil {
		return nil
	}
	defer conn.Close()
	t := &proto.Conn{Conn: conn}
	conn.SetReadDeadline(time.Now().Add(proto.HelloTimeout))
	if t.Send(hello) != nil || t.Recv(new(consoleOutput)) != nil {
		return nil
	}
	conn.SetDeadline(time.Time{})
	context.AfterFunc(ctx, func() { conn.SetDeadline(time.Unix(1, 0)) })
	go func() {
		for {
			select {
			case data := <-input:
				if _, err := conn.Write(data); err != nil {
					return
				}
			case <-ctx.Done():
				return
			}
		}
	}()
	for err = stream.Send(&api.VMOutput{Node: uint64(node)}); err == nil; {
		var out consoleOutput
		if t.Recv(&out) != nil {
			return nil
		} else if out.Replaced {
			return errs.E(errs.Busy, "", "", "another console has taken over")
		}
		err = stream.Send(&api.VMOutput{Data: out.Data, Delivered: out.Delivered, Discarded: out.Discarded})
	}
	return err
}
