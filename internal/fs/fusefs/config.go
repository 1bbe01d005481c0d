package fusefs

import (
	"context"
	"log/slog"
	"time"

	"github.com/unum-os/unum/internal/fs/vfs"
)

const (
	// maxWrite is the largest READ or WRITE, a whole block; it is also the most
	// the kernel allows by default (256 pages).
	maxWrite = 1 << 20
	// maxBackground is how many reads, pages written back and ends of handles the
	// kernel has out at once: as many as can be said. They stand in one line, and a
	// read may wait for another node, which waits for a page further back.
	maxBackground = 1<<16 - 1
	// congested is from how many of them on the kernel begins none that nobody waits
	// for: pages written back for their age, and reads ahead.
	congested = defaultRequests
	// readAhead is what the kernel reads ahead, in KiB: two blocks, for two processors. Its
	// own default of 128 would cut each block in eight requests. A program that touches a
	// mapping here and there pays: so much is read for each of its first hundred touches.
	readAhead          = 2048
	defaultRequests    = 512              // Config.MaxRequests: requests carried out at once
	defaultParked      = 4096             // Config.MaxParked
	defaultSignalDelay = 15 * time.Second // Config.SignalDelay
	defaultGrace       = 2 * time.Second  // Config.Grace: how long a clean unmount is tried while programs use the mount
)

// Config says what to mount and where.
type Config struct {
	Dir  string // an existing directory, absolute
	Tree vfs.Tree
	Log  *slog.Logger // nil: none
	// MaxRequests is how many requests the Tree carries out at once, apart from
	// those that must get through. Zero: 512, more than any program needs and
	// few enough that their 1 MiB buffers fit.
	MaxRequests int
	// MaxParked is how many more requests may be blocked in the Tree. If MaxRequests is zero, it is 4096.
	MaxParked int
	// SignalDelay is the least time that a call gets despite a signal that its program handles. Zero: 15 s,
	// longer than a call takes while a leader dies.
	SignalDelay time.Duration
	// Patience returns the cluster's patience. It prolongs SignalDelay for harmless signals, and the wait for
	// the next process. Nil: 0.
	Patience func() time.Duration
	// Grace is how long Run tries to unmount cleanly while programs still use
	// the mount; then it cuts them off. Zero: 2 s.
	Grace time.Duration
	// Guard starts a second process, the guard, that ends the connection if this
	// one is killed in a moment when the kernel would not (see guard.go). The
	// program's main must begin with GuardMain.
	Guard bool
	// Keep, with Guard, is what Inherit returned for Dir: the guard then has the
	// connection outlive this process, for the next one. Nil: it does not.
	Keep *Keep
	// Sync makes all earlier changes durable. If it is set, sync(2) calls it and waits, and so does the kernel's periodic
	// write-back. The program's main must begin with GuardMain.
	Sync func(context.Context) error
	// Device is the minor device number that a new mount gets; if that is in use, the next
	// free one. Zero: any. A mount that is taken over keeps its number.
	Device uint32
	// Unprivileged mounts with nosuid and nodev, so that no file grants privileges on this machine.
	Unprivileged bool
	// Passthrough enables OpenBacking. The mount then counts as a stacked file system, so only one overlay
	// fits on top of it instead of two.
	Passthrough bool
}
