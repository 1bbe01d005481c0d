package monitor

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"os/signal"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/job/container"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/shim"
)

// attachLimit is how long a one-off container waits for its caller.
const attachLimit = time.Minute

// runOneOff starts the first process for the first caller that attaches, and returns the exit code. Nobody attaches to a
// job that the cluster has started again, so the command runs at most once.
func (m *monitor) runOneOff(listener *net.UnixListener) int {
	m.verdict.Store(&container.Verdict{Condition: container.Unchecked})
	conn, attach, err := m.awaitCaller(listener)
	if err != nil {
		fmt.Fprintln(os.Stderr, "unum: the command was not started, because no caller has attached:", errs.Line(err))
		return jobapi.CodeFailed
	}
	defer conn.Close()
	signals := make(chan os.Signal, maxSignals)
	signal.Notify(signals)
	code := m.session(conn, func(ctx context.Context) (*process, error) {
		first, err := m.runAttached(ctx, attach)
		if err == nil {
			go m.forward(signals, first)
			go m.serve(listener, first)
		}
		return first, err
	})
	m.awaitSessions()
	return code
}

// awaitCaller answers the daemon until a request has Attach.
func (m *monitor) awaitCaller(listener *net.UnixListener) (net.Conn, *Attach, error) {
	end := time.Now().Add(attachLimit)
	listener.SetDeadline(end)
	defer listener.SetDeadline(time.Time{})
	for {
		conn, err := listener.Accept()
		if err != nil {
			return nil, nil, err
		}
		conn.SetDeadline(end)
		var req Request
		switch err := shim.Read(conn, &req); {
		case err != nil:
		case req.Attach != nil:
			return conn, req.Attach, conn.SetDeadline(time.Time{})
		case req.Kill != "":
			return nil, nil, errors.New(req.Kill)
		case req.Exec != nil:
			shim.Write(conn, Refusal(jobapi.CodeFailed, errors.New("the container is still starting")))
		default:
			shim.Write(conn, m.verdict.Load())
		}
		conn.Close()
	}
}

// runAttached starts the first process with the caller's command and streams.
func (m *monitor) runAttached(ctx context.Context, a *Attach) (*process, error) {
	var planned struct{ Args []string }
	var config map[string]json.RawMessage
	text, err := os.ReadFile(bundle + "/config.json")
	if err = errors.Join(err, json.Unmarshal(text, &config), json.Unmarshal(m.template.Process, &planned)); err != nil {
		return nil, err
	}
	c := a.Command
	if c.Argv = planned.Args; a.Arguments > 0 {
		c.Argv = slices.Insert(c.Argv, max(len(c.Argv)-a.Arguments, 0), m.image.Entrypoint...)
	}
	if config["process"], err = m.processSpec(&c); err != nil {
		return nil, err
	}
	if text, err = json.Marshal(config); err != nil {
		return nil, err
	}
	if err := os.WriteFile(bundle+"/config.json", text, 0o600); err != nil {
		return nil, err
	}
	return m.runPiped(ctx, c.TTY, nil, runArguments...)
}
