package monitor

import (
	"context"
	"fmt"
	"net"
	"os"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/shim"
)

const (
	// maxCommands bounds the commands of unum service exec in one container.
	maxCommands = 64
	// heartbeat is the pause between two empty Outputs. They reveal a caller that has left behind unread input.
	heartbeat = 5 * time.Second
	// outputGrace is how long a command's last output may delay the container's end.
	outputGrace = 2 * time.Second
	// acceptRetry is the pause after a failure to accept a connection.
	acceptRetry = time.Second
)

// serve answers the daemon. Nobody else can reach the socket.
func (m *monitor) serve(l net.Listener, first *process) {
	for {
		conn, err := l.Accept()
		if err != nil {
			time.Sleep(acceptRetry)
			continue
		}
		go func() {
			defer conn.Close()
			var req Request
			switch err := shim.Read(conn, &req); {
			case err != nil:
			case req.Kill != "":
				fmt.Fprintln(os.Stderr, "unum: ending the container:", req.Kill)
				m.children.signal(first.pid, unix.SIGKILL)
			case req.Engine:
				m.sendEngineSocket(conn)
			case req.Exec == nil:
				shim.Write(conn, m.verdict.Load())
			default:
				m.session(conn, func(ctx context.Context) (*process, error) { return m.runCommand(ctx, req.Exec) })
			}
		}()
	}
}

// session connects a caller to the process that start returns, and returns its exit code.
func (m *monitor) session(conn net.Conn, start func(context.Context) (*process, error)) int {
	m.sessions.RLock()
	defer m.sessions.RUnlock()
	ctx, hangUp := context.WithCancel(context.Background())
	defer hangUp()
	var sending sync.Mutex
	send := func(out Output) {
		sending.Lock()
		defer sending.Unlock()
		if shim.Write(conn, out) != nil {
			hangUp()
		}
	}
	go func() {
		for clock.Sleep(ctx, heartbeat) {
			send(Output{})
		}
	}()
	defer m.commands.Add(-1)
	if m.commands.Add(1) > maxCommands {
		send(Refusal(jobapi.CodeFailed, fmt.Errorf("the container already runs %d commands", maxCommands)))
		return jobapi.CodeFailed
	}
	p, err := start(ctx)
	if err != nil {
		send(Refusal(jobapi.CodeNotExecutable, err))
		return jobapi.CodeNotExecutable
	}
	defer p.close()
	go func() {
		defer hangUp()
		for in := new(Input); shim.Read(conn, in) == nil; in = new(Input) {
			p.feed(in)
		}
	}()
	defer context.AfterFunc(ctx, func() { m.interrupt(p) })() // its input stays open, so that it cannot take a part for the whole
	code := p.relay(func(fd int, data []byte) { send(Output{FD: fd, Data: data}) })
	send(Output{Ended: true, Code: code})
	return code
}

// Refusal is the only Output of a command that has not started.
func Refusal(code int, why error) Output {
	return Output{FD: 2, Data: []byte("unum: " + errs.Line(why) + "\n"), Ended: true, Code: code}
}

// awaitSessions lets the callers hear how their commands have ended with the container.
func (m *monitor) awaitSessions() {
	idle := make(chan struct{})
	go func() {
		m.sessions.Lock()
		close(idle)
	}()
	select {
	case <-idle:
	case <-time.After(outputGrace):
	}
}
