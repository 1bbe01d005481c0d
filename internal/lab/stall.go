package lab

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"

	"github.com/spf13/cobra"
	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
)

const (
	freezeFS = 0xc0045877 // FIFREEZE, _IOWR('X', 119, int)
	thawFS   = 0xc0045878 // FITHAW, _IOWR('X', 120, int)
)

// StallDisk blocks every write to a node's disks until Heal or a power loss. Reads continue. The
// kernel first syncs what was written before.
func (l *Lab) StallDisk(ctx context.Context, node string) error {
	return l.change(ctx, func(s *state) error {
		n, err := s.node(node)
		if err != nil {
			return err
		}
		if !n.On || !n.Ready || !n.Proc.alive() {
			return errs.E(errs.Unavailable, "lab stall-disk", node, "it is powered off")
		}
		return s.stall(n)
	})
}

// stall freezes the disks of a node that has power.
func (s *state) stall(n *nodeState) error {
	n.Stalled = true
	if err := s.save(); err != nil {
		return err
	}
	// EBUSY: already frozen. EIO, EROFS: FailDisk has shut it down.
	return errs.Wrap(controlDisks(filepath.Join(s.Dir, n.Name), freezeFS, unix.EBUSY, unix.EIO, unix.EROFS), "lab stall-disk", n.Name)
}

// endStall must precede the wait for a node's end: a blocked writer cannot be killed, and a frozen
// file system keeps its loop device even after its last unmount.
func (s *state) endStall(n *nodeState) error {
	if !n.Stalled {
		return nil
	}
	err := controlDisks(filepath.Join(s.Dir, n.Name), thawFS, unix.EINVAL) // EINVAL: not frozen
	n.Stalled = err != nil
	return errs.Wrap(err, "lab: resume the disks of", n.Name)
}

// controlDisks applies an ioctl to the file systems whose images are below dir. It mounts each loop
// device itself, so it needs no living node and cannot be misled by what a node has mounted.
func controlDisks(dir string, request uint, harmless ...error) error {
	devs, failed := loopsBelow(dir)
	for _, dev := range devs {
		if err := controlDisk(dir, dev, request); !slices.Contains(harmless, err) {
			failed = errors.Join(failed, err)
		}
	}
	return failed
}

func controlDisk(dir, dev string, request uint) error {
	held, err := os.Open(dev) // an open device cannot pass to another image
	if err != nil {
		return err
	}
	defer held.Close()
	if devs, err := loopsBelow(dir); !slices.Contains(devs, dev) {
		return err
	}
	fs, err := unix.Fsopen("ext4", unix.FSOPEN_CLOEXEC)
	if err != nil {
		return os.NewSyscallError("fsopen", err)
	}
	defer unix.Close(fs)
	if err := errors.Join(unix.FsconfigSetString(fs, "source", dev), unix.FsconfigCreate(fs)); err != nil {
		return os.NewSyscallError("fsconfig", err)
	}
	mount, err := unix.Fsmount(fs, unix.FSMOUNT_CLOEXEC, 0)
	if err != nil {
		return os.NewSyscallError("fsmount", err)
	}
	defer unix.Close(mount)
	root, err := unix.Openat(mount, ".", unix.O_RDONLY|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	if err != nil {
		return os.NewSyscallError("openat", err)
	}
	defer unix.Close(root)
	return unix.IoctlSetInt(root, request, 0)
}

func stallDiskCommand(open opener) *cobra.Command {
	return &cobra.Command{
		Use: "stall-disk NODE...", Short: "Block all writes to the disks of nodes",
		Long: `Block all writes to the disks of nodes until they are healed or powered off.
Reads continue. Data written before the stall is synced first.`,
		Example: "  unum lab stall-disk n2; sleep 30; unum lab heal n2",
		Args:    cobra.MinimumNArgs(1),
		RunE: onNodes(open, allArgs, func(ctx context.Context, l *Lab, node string, _ []string) error {
			return l.StallDisk(ctx, node)
		}),
	}
}
