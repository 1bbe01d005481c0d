package lab

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strconv"

	"github.com/spf13/cobra"

	"github.com/unum-os/unum/internal/base/errs"
)

// extraDisk is a data disk besides that of the data directory.
type extraDisk struct {
	Image string
	Dir   string // in the node
}

func (s *state) extraDisks(n *nodeState) (out []extraDisk) {
	for i := 1; i <= s.ExtraDisks && n.Kind == Store; i++ {
		out = append(out, extraDisk{filepath.Join(s.Dir, n.Name, fmt.Sprintf("disk%d.img", i)), fmt.Sprintf("/run/disks/%d", i)})
	}
	return out
}

func (s *state) extraDirs(n *nodeState) (out []string) {
	for _, d := range s.extraDisks(n) {
		out = append(out, d.Dir)
	}
	return out
}

func mountExtraDisks(disks []extraDisk) error {
	for _, d := range disks {
		if err := os.MkdirAll(d.Dir, 0o755); err != nil {
			return err
		}
		if err := mountDisk(d.Image, d.Dir); err != nil {
			return err
		}
	}
	return nil
}

// FailDisk makes an extra disk, counted from 1, return I/O errors until its node is powered on again.
func (l *Lab) FailDisk(ctx context.Context, node string, disk int) error {
	return l.change(ctx, func(s *state) error {
		n, err := s.node(node)
		if err != nil {
			return err
		}
		dirs := s.extraDirs(n)
		if disk < 1 || disk > len(dirs) {
			return errs.E(errs.NotFound, "lab fail-disk", node, "it has no extra disk %d", disk)
		}
		if !n.Ready || !n.Proc.alive() {
			return errs.E(errs.Unavailable, "lab fail-disk", node, "it is powered off")
		}
		return shutDownDisk(n, dirs[disk-1])
	})
}

func failDiskCommand(open opener) *cobra.Command {
	return &cobra.Command{
		Use: "fail-disk NODE NUMBER", Short: "Make an extra disk fail until its node is powered on again",
		Example: "  unum lab up --extra-disks 2 && unum lab fail-disk n2 1",
		Args:    cobra.ExactArgs(2),
		RunE: verb(func(ctx context.Context, _ *cobra.Command, args []string) error {
			disk, err := strconv.Atoi(args[1])
			if err != nil {
				return errs.E(errs.Invalid, "lab fail-disk", args[0], "%q is not the number of a disk", args[1])
			}
			l, err := open()
			if err != nil {
				return err
			}
			return l.FailDisk(ctx, args[0], disk)
		}),
	}
}
