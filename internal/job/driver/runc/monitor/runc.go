package monitor

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// containerID need not be unique, because each monitor gives runc a state directory of its own.
const containerID = "unum-container"

// consoleLimit bounds the wait for a terminal that runc has already sent.
const consoleLimit = time.Minute

// runArguments make runc start the first process. The shim has made a new keyring. That of runc would be named after the
// container, and shared with namesakes.
var runArguments = []string{"run", "--bundle", bundle, "--no-new-keyring"}

// runContainer starts the first process. Unless that has a terminal, it writes directly to the shim.
func (m *monitor) runContainer() (*process, error) {
	p, stdio := &process{terminal: m.Options.TTY}, [3]*os.File{os.Stdin, os.Stdout, os.Stderr}
	err := errors.Join(m.letReopen(os.Stdout), m.letReopen(os.Stderr))
	if err == nil && m.Options.StdinOpen && !p.terminal {
		stdio[0], err = m.pipe(p, 0)
		defer stdio[0].Close()
	}
	if err != nil {
		return nil, err
	}
	return p, m.runc(context.Background(), p, stdio, nil, runArguments...)
}

// runCommand starts a further process. The caller closes it.
func (m *monitor) runCommand(ctx context.Context, c *Command) (*process, error) {
	spec, err := m.processSpec(c)
	if err != nil {
		return nil, err
	}
	return m.runPiped(ctx, c.TTY, spec, "exec")
}

// runPiped is runc for a process with pipes or a terminal of its own.
func (m *monitor) runPiped(ctx context.Context, terminal bool, spec []byte, subcommand ...string) (_ *process, err error) {
	p := &process{terminal: terminal}
	var stdio [3]*os.File
	for fd := 0; fd < len(stdio) && err == nil; fd++ {
		stdio[fd], err = m.pipe(p, fd)
		defer stdio[fd].Close()
	}
	if err == nil {
		err = m.runc(ctx, p, stdio, spec, subcommand...)
	}
	if err != nil {
		p.close()
	}
	return p, err
}

// processSpec derives a command's description from that of the first process, whose restrictions it keeps.
func (m *monitor) processSpec(c *Command) ([]byte, error) {
	var first struct{ Env []string }
	var spec map[string]any
	decoder := json.NewDecoder(bytes.NewReader(m.template.Process))
	decoder.UseNumber() // a limit does not fit into a float
	if err := errors.Join(decoder.Decode(&spec), json.Unmarshal(m.template.Process, &first)); err != nil {
		return nil, err
	}
	if c.User != "" {
		who, home, err := m.identify(c.User)
		if err != nil {
			return nil, err
		}
		spec["user"] = map[string]any{"uid": who.UID, "gid": who.GID, "additionalGids": who.Groups}
		first.Env = append(first.Env, "HOME="+home)
	}
	if c.Dir != "" {
		spec["cwd"] = c.Dir
	}
	spec["args"], spec["env"], spec["terminal"], spec["consoleSize"] = c.Argv, append(first.Env, c.Env...), c.TTY, c.Window
	return json.Marshal(spec)
}

// runc runs a subcommand that leaves a process behind, and completes p with it.
func (m *monitor) runc(ctx context.Context, p *process, stdio [3]*os.File, spec []byte, subcommand ...string) error {
	dir, err := os.MkdirTemp(bundle, "call-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	// With --rootless, runc ignores that it cannot create cgroups.
	argv := slices.Concat([]string{m.Runc, "--root", bundle + "/state", "--rootless=true", "--log", dir + "/log", "--log-format", "json"},
		subcommand, []string{"--detach", "--pid-file", dir + "/pid"})
	if spec != nil {
		if err := os.WriteFile(dir+"/process", spec, 0o600); err != nil {
			return err
		}
		argv = append(argv, "--process", dir+"/process")
	}
	var console *net.UnixListener
	if p.terminal {
		if console, err = net.ListenUnix("unix", &net.UnixAddr{Name: dir + "/console"}); err != nil {
			return err
		}
		defer console.Close()
		argv = append(argv, "--console-socket", dir+"/console")
	}
	if p.child, err = m.call(ctx, append(argv, containerID), stdio, dir); err != nil || !p.terminal {
		return err
	}
	p.close()
	master, err := receiveTerminal(console)
	if p.stdio = [3]*os.File{master, master}; err != nil {
		m.children.signal(p.pid, unix.SIGKILL)
	}
	return err
}

func (m *monitor) call(ctx context.Context, argv []string, stdio [3]*os.File, dir string) (*child, error) {
	defer m.children.expect()()
	pid, err := syscall.ForkExec(argv[0], argv, &syscall.ProcAttr{Env: os.Environ(),
		Files: []uintptr{stdio[0].Fd(), stdio[1].Fd(), stdio[2].Fd()}, Sys: &syscall.SysProcAttr{Setsid: true}})
	if err != nil {
		return nil, &os.PathError{Op: "start", Path: argv[0], Err: err}
	}
	runc := m.children.adopt(pid)
	defer context.AfterFunc(ctx, func() { m.children.signal(-runc.pid, unix.SIGKILL) })()
	<-runc.ended
	text, _ := os.ReadFile(dir + "/pid")
	if pid, err = strconv.Atoi(string(text)); err != nil {
		return nil, lastError(dir+"/log", runc.code)
	}
	return m.children.adopt(pid), nil
}

// lastError returns the reason that runc has logged for its failure.
func lastError(log string, code int) error {
	err := fmt.Errorf("runc has ended with exit code %d", code)
	text, _ := os.ReadFile(log)
	for line := range bytes.Lines(text) {
		var entry struct{ Level, Msg string }
		if json.Unmarshal(line, &entry) != nil || entry.Level != "error" {
			continue
		}
		for _, noise := range []string{"runc run failed: ", "exec failed: ", "unable to start container process: ", "error during container init: "} {
			entry.Msg = strings.TrimPrefix(entry.Msg, noise)
		}
		err = fmt.Errorf("%.500s", strings.ReplaceAll(entry.Msg, Rootfs, ""))
	}
	return err
}

func receiveTerminal(console *net.UnixListener) (*os.File, error) {
	console.SetDeadline(time.Now().Add(consoleLimit))
	conn, err := console.AcceptUnix()
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	conn.SetDeadline(time.Now().Add(consoleLimit))
	oob := make([]byte, unix.CmsgSpace(4))
	_, n, _, _, err := conn.ReadMsgUnix(make([]byte, unix.PathMax), oob)
	if err != nil {
		return nil, err
	}
	if messages, _ := unix.ParseSocketControlMessage(oob[:n]); len(messages) == 1 {
		if fds, _ := unix.ParseUnixRights(&messages[0]); len(fds) == 1 {
			err := unix.SetNonblock(fds[0], true)
			return os.NewFile(uintptr(fds[0]), "terminal"), err
		}
	}
	return nil, errors.New("runc has sent no terminal")
}
