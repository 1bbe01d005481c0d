package lab

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/spf13/cobra"

	"github.com/unum-os/unum/internal/base/errs"
)

// snapshotSuffix follows an image's name in the name of its snapshot.
const snapshotSuffix = ".snapshot"

// images lists a node's disk images. The main one comes last, and so shows that a copy of all is complete.
func (s *state) images(n *nodeState) (all []string) {
	for _, d := range s.extraDisks(n) {
		all = append(all, d.Image)
	}
	return append(all, s.image(n.Name))
}

// copyImage copies an image under a temporary name, so that an interruption leaves no partial one.
func copyImage(ctx context.Context, from, to string) error {
	err := os.MkdirAll(filepath.Dir(to), 0o755)
	if err == nil {
		_, err = tool(ctx, "", "cp", "--sparse=always", from, to+".new")
	}
	if err == nil {
		err = os.Rename(to+".new", to)
	}
	return errs.Wrap(err, "lab: copy", from)
}

// whileStalled runs f while no node of the list can write to its disks, so that f sees them all at one moment.
func (s *state) whileStalled(nodes []*nodeState, f func() error) (err error) {
	for _, n := range nodes {
		if n.Stalled || !n.On || !n.Ready || !n.Proc.alive() {
			continue
		}
		defer func() { err = errors.Join(err, s.endStall(n), s.save()) }()
		if err := s.stall(n); err != nil {
			return err
		}
	}
	return f()
}

// Snapshot saves the disks of nodes at one moment, in place of their earlier snapshots. The nodes keep running.
func (l *Lab) Snapshot(ctx context.Context, nodes ...string) error {
	return l.change(ctx, func(s *state) error {
		hit, err := s.pick("lab snapshot", nodes)
		if err != nil {
			return err
		}
		return s.whileStalled(hit, func() error {
			for _, n := range hit {
				if err := os.RemoveAll(s.image(n.Name) + snapshotSuffix); err != nil {
					return errs.Wrap(err, "lab snapshot", n.Name)
				}
				for _, image := range s.images(n) {
					if err := copyImage(ctx, image, image+snapshotSuffix); err != nil {
						return err
					}
				}
			}
			return nil
		})
	})
}

// Rollback takes the power from nodes, as Kill does, and returns their disks to their snapshots.
func (l *Lab) Rollback(ctx context.Context, nodes ...string) error {
	return l.change(ctx, func(s *state) error {
		hit, err := s.pick("lab rollback", nodes)
		if err != nil {
			return err
		}
		for _, n := range hit {
			if _, err := os.Stat(s.image(n.Name) + snapshotSuffix); err != nil {
				return errs.E(errs.NotFound, "lab rollback", n.Name, "the node has no snapshot").WithRemedy("unum lab snapshot --name %s %s", s.Name, n.Name)
			}
		}
		if err := s.powerLoss(ctx, hit); err != nil {
			return err
		}
		for _, n := range hit {
			if err := s.clear(n); err != nil { // it may have died by itself
				return err
			}
			for _, image := range s.images(n) {
				if err := copyImage(ctx, image+snapshotSuffix, image); err != nil {
					return err
				}
			}
		}
		return nil
	})
}

// Clone adds a machine with a copy of a node's disks and an address of its own, and returns its name. The machine is powered off.
func (l *Lab) Clone(ctx context.Context, node string) (name string, err error) {
	err = l.change(ctx, func(s *state) error {
		if err := s.whole("lab clone"); err != nil {
			return err
		}
		n, err := s.node(node)
		if err != nil {
			return err
		}
		if len(s.Nodes) >= MaxNodes {
			return errs.E(errs.Invalid, "lab clone", l.name, "the lab has reached the limit of %d nodes", MaxNodes)
		}
		added := s.grow([]Kind{n.Kind}, func(string) string { return n.Root })
		clone := added[0]
		clone.Fresh, clone.Site = n.Fresh, n.Site
		err = s.save()
		if err == nil {
			err = s.addHosts(ctx, added)
		}
		if err == nil {
			err = s.whileStalled([]*nodeState{n}, func() error {
				for i, image := range s.images(n) {
					if err := copyImage(ctx, image, s.images(clone)[i]); err != nil {
						return err
					}
				}
				return nil
			})
		}
		if err != nil {
			return errors.Join(err, s.shrink(added))
		}
		name = clone.Name
		return nil
	})
	return name, err
}

// imageCommands are the verbs that do to a node what a hypervisor does to a virtual machine.
func imageCommands(open opener) []*cobra.Command {
	onAll := func(f func(*Lab, context.Context, ...string) error) func(*cobra.Command, []string) error {
		return verb(func(ctx context.Context, _ *cobra.Command, args []string) error {
			l, err := open()
			if err != nil {
				return err
			}
			return f(l, ctx, names(args...)...)
		})
	}
	return []*cobra.Command{{
		Use: "snapshot NODE...", Short: "Save the disks of nodes for a rollback",
		Long:    "Save the disks of nodes at one moment, in place of their earlier snapshots.\nThe nodes keep running.",
		Example: "  unum lab snapshot n1,n2",
		Args:    cobra.MinimumNArgs(1),
		RunE:    onAll((*Lab).Snapshot),
	}, {
		Use: "rollback NODE...", Short: "Power off nodes and return their disks to their snapshots",
		Example: "  unum lab rollback n2 && unum lab start --no-wait n2",
		Args:    cobra.MinimumNArgs(1),
		RunE:    onAll((*Lab).Rollback),
	}, {
		Use: "clone NODE", Short: "Add a machine with a copy of a node's disks",
		Long:    "Add a machine with a copy of a node's disks and its own address, and print its name.\nThe machine is powered off.",
		Example: "  unum lab start --no-wait $(unum lab clone n2)",
		Args:    cobra.ExactArgs(1),
		RunE: verb(func(ctx context.Context, cmd *cobra.Command, args []string) error {
			l, err := open()
			if err != nil {
				return err
			}
			name, err := l.Clone(ctx, args[0])
			if err == nil {
				fmt.Fprintln(cmd.OutOrStdout(), name)
			}
			return err
		}),
	}}
}
