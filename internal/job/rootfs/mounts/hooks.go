package mounts

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/sys/beneath"
	"github.com/unum-os/unum/internal/sys/signals"
)

// Hook is a program of the node that completes a job's root, like a createContainer hook of an OCI runtime.
type Hook struct {
	Path    string        `cbor:"1,keyasint"`
	Args    []string      `cbor:"2,keyasint"` // including its name
	Env     []string      `cbor:"3,keyasint"`
	Timeout time.Duration `cbor:"4,keyasint,omitempty"` // 0: only that of the job's start
}

const (
	// bundle is where hooks find the root. A file system in memory covers the node's directory meanwhile.
	bundle = "/tmp"
	rootfs = bundle + "/rootfs"

	hookConfig = `{"ociVersion":"1.0.2","root":{"path":"` + rootfs + `"}}`
	hookState  = `{"ociVersion":"1.0.2","id":"job","status":"creating","pid":1,"bundle":"` + bundle + `"}`

	// maxHookOutput is how many of a failed hook's last bytes the error shows. The queue keeps only short reasons.
	maxHookOutput = 120
)

// runHooks needs process 1 of a PID namespace that has no other. root is mounted over /, before and afterwards.
func (d *Driver) runHooks(root int) error {
	if len(d.Hooks) == 0 {
		return nil
	} else if os.Getpid() != 1 {
		return errors.New("only a job's first process can run hooks")
	}
	move := func(to string) error {
		return beneath.PathError("mount", to, unix.MoveMount(root, "", unix.AT_FDCWD, to, unix.MOVE_MOUNT_F_EMPTY_PATH))
	}
	if err := unix.Mount("bundle", bundle, "tmpfs", unix.MS_NOSUID|unix.MS_NODEV, "mode=1777"); err != nil {
		return beneath.PathError("mount", bundle, err)
	}
	if err := errors.Join(os.Mkdir(rootfs, 0o755), move(rootfs),
		os.WriteFile(bundle+"/config.json", []byte(hookConfig), 0o644), os.WriteFile(bundle+"/state.json", []byte(hookState), 0o644)); err != nil {
		return err
	}
	for _, h := range d.Hooks {
		if err := d.run(h); err != nil {
			return fmt.Errorf("the driver's hook %s: %w", cmp.Or(strings.Join(h.Args[:min(len(h.Args), 2)], " "), h.Path), err)
		}
	}
	return errors.Join(move("/"), unix.Unmount(bundle, unix.MNT_DETACH))
}

// run runs a hook as root of a user namespace, as rootless container runtimes do. The user controls the image, so a
// hook that the image misleads must have only that user's rights.
func (d *Driver) run(h Hook) error {
	state, err := os.Open(bundle + "/state.json")
	if err != nil {
		return err
	}
	defer state.Close()
	output, err := os.OpenFile(bundle, os.O_RDWR|unix.O_TMPFILE, 0o600)
	if err != nil {
		return err
	}
	defer output.Close()
	pidfd := -1
	sys := &syscall.SysProcAttr{Cloneflags: unix.CLONE_NEWNS, Setsid: true, PidFD: &pidfd}
	if d.User.UID != 0 {
		sys.Cloneflags |= unix.CLONE_NEWUSER
		sys.UidMappings = []syscall.SysProcIDMap{{HostID: int(d.User.UID), Size: 1}}
		sys.GidMappings = []syscall.SysProcIDMap{{HostID: int(d.User.GID), Size: 1}}
		sys.GidMappingsEnableSetgroups, sys.Credential = true, &syscall.Credential{}
		sys.Ptrace = true // for unlockRoot
	}
	args := h.Args
	if len(args) == 0 {
		args = []string{h.Path}
	}
	pid, err := syscall.ForkExec(h.Path, args, &syscall.ProcAttr{Dir: bundle, Env: h.Env, Files: []uintptr{state.Fd(), output.Fd(), output.Fd()}, Sys: sys})
	if err != nil {
		return err
	}
	defer unix.Close(pidfd)
	if sys.Ptrace {
		if err := unlockRoot(pid, pidfd); err != nil {
			reapAll(pid)
			return err
		}
	}
	ended := await(pidfd, h.Timeout)
	status := reapAll(pid)
	if !ended {
		return fmt.Errorf("it did not end within %v", h.Timeout)
	} else if status == 0 {
		return nil
	}
	size, _ := output.Seek(0, io.SeekEnd)
	text, _ := io.ReadAll(io.NewSectionReader(output, max(size-maxHookOutput, 0), maxHookOutput))
	code := status.ExitStatus()
	if status.Signaled() {
		code = 128 + int(status.Signal())
	}
	return fmt.Errorf("exit code %d: %q", code, bytes.TrimSpace(text))
}

// unlockRoot mounts the root over itself for a hook that has stopped at exec, and lets it run. The kernel locks the mounts
// that a user namespace inherits, and NVIDIA's hook could not pivot to a locked one. This thread returns to its own mounts.
func unlockRoot(pid, pidfd int) error {
	own, err := os.Open("/proc/thread-self/ns/mnt")
	if err != nil {
		return err
	}
	defer own.Close()
	if err := signals.Retry(func() error { _, err := unix.Wait4(pid, nil, 0, nil); return err }); err != nil {
		return os.NewSyscallError("wait", err)
	}
	if err := unix.Setns(pidfd, unix.CLONE_NEWNS); err != nil {
		return os.NewSyscallError("setns", err)
	}
	return cmp.Or(beneath.PathError("mount", rootfs, unix.Mount(rootfs, rootfs, "", unix.MS_BIND|unix.MS_REC, "")),
		os.NewSyscallError("setns", unix.Setns(int(own.Fd()), unix.CLONE_NEWNS)), os.NewSyscallError("ptrace", unix.PtraceDetach(pid)))
}

// await reports whether a process ends in time.
func await(pidfd int, timeout time.Duration) bool {
	for end := time.Now().Add(timeout); ; {
		wait := -1
		if timeout > 0 {
			wait = int(max(time.Until(end).Milliseconds(), 0))
		}
		if n, err := unix.Poll([]unix.PollFd{{Fd: int32(pidfd), Events: unix.POLLIN}}, wait); err != unix.EINTR {
			return n > 0
		}
	}
}

// reapAll ends a hook with all that it has started, and returns its status.
func reapAll(hook int) (status unix.WaitStatus) {
	unix.Kill(-1, unix.SIGKILL)
	for {
		var s unix.WaitStatus
		if pid, err := unix.Wait4(-1, &s, 0, nil); pid == hook {
			status = s
		} else if err != nil && err != unix.EINTR {
			return status
		}
	}
}
