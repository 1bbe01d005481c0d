package serviceapi

import (
	"context"
	"fmt"
	"io"
	"net"
	"path"
	"slices"
	"time"

	"google.golang.org/grpc"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/job/agent"
	"github.com/unum-os/unum/internal/job/driver/runc/monitor"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/proto"
	"github.com/unum-os/unum/internal/job/shim"
	"github.com/unum-os/unum/internal/service/servicestate"
)

// streamExec connects to the monitor of a container. After an execHello, it carries the monitor's protocol.
const streamExec = "service.exec"

const (
	// execSilence is how long a container may send neither output nor heartbeats, as when it is frozen.
	execSilence = time.Minute
	// execChunk bounds the input in one message to a container, in bytes.
	execChunk = 64 << 10
)

type execHello struct {
	Job ids.Job `cbor:"1,keyasint"`
	UID uint32  `cbor:"2,keyasint"`
}

type execStream = grpc.BidiStreamingServer[api.ExecInput, api.ExecOutput]

// ServeExec lets other nodes run commands in this node's containers.
func (sv *Server) ServeExec(jobs *agent.Manager) {
	sv.cfg.RPC.HandleStream(streamExec, func(ctx context.Context, _ ids.Node, conn net.Conn) {
		defer conn.Close()
		conn.SetDeadline(time.Now().Add(proto.HelloTimeout))
		var hello execHello
		if shim.Read(conn, &hello) != nil {
			return
		}
		container, err := jobs.ContainerMonitor(ctx, hello.Job, hello.UID)
		if err != nil {
			shim.Write(conn, monitor.Refusal(jobapi.CodeFailed, err))
			io.Copy(io.Discard, conn)
			return
		}
		defer sv.relayed.add(fmt.Sprintf("the container of job %d", hello.Job))()
		conn.SetDeadline(time.Time{})
		splice(ctx, conn, container)
	})
}

// splice copies both ways until the caller hangs up. Output still arrives after the container has stopped taking input.
func splice(ctx context.Context, caller, container net.Conn) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	context.AfterFunc(ctx, func() {
		container.Close()
		caller.SetDeadline(time.Unix(1, 0))
	})
	go func() {
		io.Copy(caller, container)
		container.Close()
		proto.CloseWrite(caller)
	}()
	io.Copy(container, caller)
	io.Copy(io.Discard, caller)
}

// Exec implements api.ServicesServer.
func (sv *Server) Exec(stream execStream) error {
	first, err := stream.Recv()
	if err != nil {
		return err
	}
	ctx, start := stream.Context(), first.Start
	if len(start.GetArgv()) == 0 {
		return invalid("the command is missing")
	} else if err := checkStart(start); err != nil {
		return err
	}
	conn, err := sv.dialReplica(ctx, start)
	if err != nil {
		return err
	}
	defer sv.relayed.add("service " + start.Service)()
	command := &monitor.Command{Argv: start.Argv, Env: start.Env, Dir: start.Dir, User: start.User, TTY: start.Tty, Window: windowOf(first)}
	code, err := converse(stream, conn, monitor.Request{Exec: command}, first)
	if err != nil {
		return err
	}
	return stream.Send(&api.ExecOutput{Code: int32(code)})
}

func checkStart(start *api.ExecStart) error {
	if start.Dir != "" && !path.IsAbs(start.Dir) {
		return invalid("the working directory must be an absolute path")
	}
	_, err := sortPairs("variable", start.Env)
	return err
}

// converse sends a request to a monitor, relays the streams of its process, and returns the exit code. It closes conn.
func converse(stream execStream, conn net.Conn, req monitor.Request, first *api.ExecInput) (code int, _ error) {
	defer conn.Close()
	defer conn.SetDeadline(time.Unix(1, 0))
	go sendInput(conn, stream, req, first)
	defer context.AfterFunc(stream.Context(), func() { conn.SetDeadline(time.Unix(1, 0)) })()
	return relayOutput(stream, conn)
}

// execUser returns the UID with which the caller enters the containers of a service.
func execUser(ctx context.Context, s *servicestate.Service) (uint32, error) {
	switch peer := api.Peer(ctx); {
	case peer.UID == 0:
		return 0, nil
	case peer.UID != s.Owner && !slices.Contains(peer.Also, s.Owner): // not even an administrator
		return 0, errs.E(errs.Permission, "", "", "service %q belongs to another user", s.Name)
	}
	return s.Owner, nil
}

func (sv *Server) dialReplica(ctx context.Context, start *api.ExecStart) (conn net.Conn, err error) {
	err = sv.attempt(ctx, func(ctx context.Context) error {
		s, err := sv.Managed(ctx, start.Service, false)
		if err != nil {
			return err
		}
		uid, err := execUser(ctx, s)
		if err != nil {
			return err
		}
		j, err := sv.replicaFor(s, ids.Job(start.Job))
		if err != nil {
			return err
		}
		if conn, err = sv.cfg.RPC.Dial(ctx, j.Node, streamExec); err == nil {
			_ = shim.Write(conn, execHello{j.ID, uid}) // the first read fails likewise
		}
		return errs.Wrap(err, "reach the replica on node", j.Node.String())
	})
	return conn, err
}

// replicaFor returns the wanted replica's job, or with 0 the oldest that runs. It prefers those that are not retiring.
func (sv *Server) replicaFor(s *servicestate.Service, wanted ids.Job) (none jobstate.Job, _ error) {
	if s.Current.Spec.Image == "" {
		return none, errs.E(errs.NotSupported, "", "", "service %q has no image, so it uses its node's files", s.Name).WithRemedy("unum run --on NODE")
	}
	for _, retiring := range []bool{false, true} {
		for _, r := range s.Replicas {
			j, err := sv.cfg.State.View().Job(r.Job)
			if err == nil && j.State == jobstate.Running && r.Retiring == retiring && (wanted == 0 || wanted == r.Job) {
				return j, nil
			}
		}
	}
	err := errs.E(errs.NotFound, "", "", "service %q has no running replica", s.Name)
	if wanted != 0 {
		err = errs.E(errs.NotFound, "", "", "job %d is not a running replica of service %q", wanted, s.Name)
	}
	return none, err.WithRemedy("unum service list %s", s.Name)
}

func windowOf(in *api.ExecInput) monitor.Window {
	return monitor.Window{Rows: uint16(in.Rows), Columns: uint16(in.Columns)}
}

// sendInput sends the command and its input. relayOutput notices a broken connection.
func sendInput(conn net.Conn, stream execStream, req monitor.Request, in *api.ExecInput) {
	err := shim.Write(conn, req)
	for ; err == nil; in, err = stream.Recv() {
		for data := range slices.Chunk(in.Data, execChunk) {
			if shim.Write(conn, monitor.Input{Data: data}) != nil {
				return
			}
		}
		if (in.End || in.Rows != 0) && shim.Write(conn, monitor.Input{End: in.End, Window: windowOf(in)}) != nil {
			return
		}
	}
}

func relayOutput(stream execStream, conn net.Conn) (code int, _ error) {
	for {
		conn.SetReadDeadline(time.Now().Add(execSilence))
		var out monitor.Output
		if stream.Context().Err() != nil || shim.Read(conn, &out) != nil {
			return 0, errs.E(errs.Unavailable, "", "", "lost the connection to the replica before the command ended")
		}
		if len(out.Data) > 0 {
			if err := stream.Send(&api.ExecOutput{Fd: int32(out.FD), Data: out.Data}); err != nil {
				return 0, err
			}
		}
		if out.Ended {
			return out.Code, nil
		}
	}
}
