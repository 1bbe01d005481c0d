package monitor

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"os"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/job/shim"
)

// addEngineSocket gives the container the socket of the Docker Engine API. The monitor keeps the socket open, and each
// daemon accepts from a copy, so the mount never goes stale. Without a daemon, clients wait in the kernel's queue.
func (p *preparation) addEngineSocket() (err error) {
	if len(p.Options.EngineSockets) == 0 {
		return nil
	}
	const path = bundle + "/engine"
	for _, target := range p.Options.EngineSockets {
		p.bind(path, target)
	}
	if p.engine, err = unix.Socket(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0); err != nil {
		return os.NewSyscallError("socket", err)
	}
	// As under Docker, a worker that has dropped its privileges cannot connect. Files name Docker's group in group_add.
	owner := p.first
	if groups := p.Options.GroupAdd; len(groups) > 0 {
		if owner, _, err = p.identify(fmt.Sprintf("%d:%s", owner.UID, groups[0])); err != nil {
			return err
		}
	}
	uid, gid := p.mapping().Of(owner.UID, owner.GID)
	return os.NewSyscallError("create Docker's socket", cmp.Or(unix.Bind(p.engine, &unix.SockaddrUnix{Name: path}),
		unix.Chown(path, int(uid), int(gid)), unix.Chmod(path, 0o660), unix.Listen(p.engine, unix.SOMAXCONN)))
}

// sendEngineSocket answers Request.Engine.
func (m *monitor) sendEngineSocket(conn net.Conn) {
	if len(m.Options.EngineSockets) > 0 {
		conn.(*net.UnixConn).WriteMsgUnix([]byte{0}, unix.UnixRights(m.engine), nil) // the daemon asks again after a failure
	}
}

// EngineListener asks a monitor for a copy of its container's Engine API socket. Closing the copy leaves the socket open.
func EngineListener(monitor net.Conn) (net.Listener, error) {
	if err := shim.Write(monitor, Request{Engine: true}); err != nil {
		return nil, err
	}
	rights := make([]byte, unix.CmsgSpace(4))
	_, n, _, _, err := monitor.(*net.UnixConn).ReadMsgUnix(make([]byte, 1), rights)
	if err != nil {
		return nil, err
	}
	messages, err := unix.ParseSocketControlMessage(rights[:n])
	if err != nil || len(messages) == 0 {
		return nil, cmp.Or(err, errors.New("the container's monitor has sent no socket"))
	}
	fds, err := unix.ParseUnixRights(&messages[0])
	if err != nil {
		return nil, err
	}
	f := os.NewFile(uintptr(fds[0]), "engine")
	defer f.Close()
	return net.FileListener(f)
}
