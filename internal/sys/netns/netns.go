// Package netns runs code in other network namespaces. A socket stays in the namespace in which it was created, and
// keeps that alive. Everything here needs CAP_SYS_ADMIN.
package netns

import (
	"errors"
	"fmt"
	"os"
	"runtime"
	"sync"

	"golang.org/x/sys/unix"
)

const ofThread = "/proc/thread-self/ns/net"

// Namespace keeps a network namespace alive until it is closed.
type Namespace struct {
	file *os.File
	home *os.File // the namespace of its creator, to which threads return
}

// Of returns the namespace of a process. It fails if that is the caller's own.
func Of(pid int) (*Namespace, error) {
	home, err := os.Open(ofThread)
	if err != nil {
		return nil, err
	}
	n := &Namespace{home: home}
	if n.file, err = os.Open(fmt.Sprintf("/proc/%d/ns/net", pid)); err == nil {
		ours, err1 := home.Stat()
		its, err2 := n.file.Stat()
		if err = errors.Join(err1, err2); err == nil && os.SameFile(ours, its) {
			err = fmt.Errorf("process %d has no network namespace of its own", pid)
		}
	}
	if err != nil {
		n.Close()
		return nil, err
	}
	return n, nil
}

// New creates an empty namespace.
func New() (*Namespace, error) {
	home, err := os.Open(ofThread)
	if err != nil {
		return nil, err
	}
	n := &Namespace{home: home}
	runtime.LockOSThread()
	if err = os.NewSyscallError("unshare", unix.Unshare(unix.CLONE_NEWNET)); err == nil {
		n.file, err = os.Open(ofThread)
		mustReturn(home.Fd())
	}
	runtime.UnlockOSThread()
	if err != nil {
		n.Close()
		return nil, err
	}
	return n, nil
}

// FD returns the namespace's descriptor, which is valid until Close.
func (n *Namespace) FD() int { return int(n.file.Fd()) }

// Close releases the namespace. It may be called during Do.
func (n *Namespace) Close() {
	n.file.Close()
	n.home.Close()
}

// Do calls f on a thread in the namespace. Goroutines that f starts are not in it.
func (n *Namespace) Do(f func() error) error {
	return n.Visit(func(func()) error { return f() })
}

// Visit is like Do, but f's goroutine may call leave in order to free the thread before it blocks.
func (n *Namespace) Visit(f func(leave func()) error) error {
	return control(n.home, func(home uintptr) error {
		runtime.LockOSThread()
		if err := control(n.file, enter); err != nil {
			runtime.UnlockOSThread()
			return err
		}
		leave := sync.OnceFunc(func() {
			mustReturn(home)
			runtime.UnlockOSThread()
		})
		defer leave()
		return f(leave)
	})
}

func enter(fd uintptr) error {
	return os.NewSyscallError("setns", unix.Setns(int(fd), unix.CLONE_NEWNET))
}

// mustReturn panics rather than let the caller continue in another network.
func mustReturn(home uintptr) {
	if err := enter(home); err != nil {
		panic(err)
	}
}

func control(file *os.File, f func(fd uintptr) error) error {
	raw, err := file.SyscallConn()
	if err != nil {
		return err
	}
	if closed := raw.Control(func(fd uintptr) { err = f(fd) }); closed != nil {
		return closed
	}
	return err
}
