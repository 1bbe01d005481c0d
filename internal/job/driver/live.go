package driver

import (
	"context"
	"io"
	"net"
	"time"
)

// Live is a detached Task that sends its own state to another node while it runs. Package migrate decides which copy
// continues; neither runs after a complete transfer until Resume is called.
//
//	source:  Describe ─► Send ─► Kill, or Resume
//	target:  Create ─► Start with Spec.Incoming ─► Receive ─► Claim ─► Resume, or Kill
type Live interface {
	Task

	// Describe returns the target's Spec.Incoming and the bytes of memory that it needs, or why the task cannot move now.
	Describe(ctx context.Context) (incoming []byte, memory int64, err error)
	// Send writes the task's state and returns the time at which the task stopped. It calls halt once, unless the task
	// is untouched. After halt the caller must call Kill or Resume, even if Send fails. A write may outlast a failure.
	Send(ctx context.Context, w io.Writer, halt func()) (stopped time.Time, err error)
	// Receive loads the state from r, which it reads to its end.
	Receive(ctx context.Context, r io.Reader) error
	// Claim says that the cluster state has the task on this node, and how much CPU time it has used elsewhere. Until
	// then the next daemon kills the task.
	Claim(cpu time.Duration) error
	// Halted ends a transfer that an earlier daemon began, and reports whether the task waits for Resume.
	Halted(ctx context.Context) (bool, error)
	// Resume runs the task on this node.
	Resume(ctx context.Context) error
}

// Machine is a Task that runs a guest system.
type Machine interface {
	// Accelerator returns "kvm" or "emulated", or "" until the guest runs.
	Accelerator() string
	// Console connects to the guest's serial port, and closes the previous connection. The result is a Unix socket.
	Console() (net.Conn, error)
	// Screen opens another connection to the guest's VNC server, which asks for no password.
	Screen(context.Context) (net.Conn, error)
}
