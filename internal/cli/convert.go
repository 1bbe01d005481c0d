package cli

import (
	"errors"
	"fmt"
	"slices"

	"github.com/spf13/cobra"

	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/cli/upgradecmd"
	"github.com/unum-os/unum/internal/control/socket"
	"github.com/unum-os/unum/internal/fs/fusefs"
	"github.com/unum-os/unum/internal/job/driver/process"
	"github.com/unum-os/unum/internal/job/jobdir"
	"github.com/unum-os/unum/internal/member/config"
	"github.com/unum-os/unum/internal/member/datadir"
	"github.com/unum-os/unum/internal/member/diskkey"
	"github.com/unum-os/unum/internal/member/migrations"
	"github.com/unum-os/unum/internal/sys/daemon"
	"github.com/unum-os/unum/internal/sys/fscrypt"
)

// upgradeCommand adds to unum upgrade the subcommands that need the node's settings.
func upgradeCommand() *cobra.Command {
	cmd := upgradecmd.Command(thisMachine)
	cmd.AddCommand(convertCommand(), checkCommand())
	return cmd
}

// withNodeSettings makes cmd call run with the settings that unum up -d would use.
func withNodeSettings(cmd *cobra.Command, run func(*cobra.Command, config.Settings) error) *cobra.Command {
	var s starting
	fileFlag(cmd, &s.file)
	for _, f := range s.flags.List() {
		if slices.Contains([]string{"dir", "mount", "key-command"}, f.Name()) {
			cmd.Flags().Var(f, f.Name(), f.Help())
		}
	}
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		saved, err := savedUnit(cmd.Context())
		if err == nil {
			err = s.inherit(saved)
		}
		if err != nil {
			return err
		}
		l, err := config.Load(s.file, &s.flags)
		if err != nil {
			return err
		}
		return run(cmd, l.Settings)
	}
	return cmd
}

// checkCommand is for the package, because the running daemon does not know what its successor refuses.
func checkCommand() *cobra.Command {
	return withNodeSettings(&cobra.Command{
		Use: "check", Short: "Name this node's jobs that would keep this release's daemon from starting", Args: cobra.NoArgs,
		Example: "  sudo unum upgrade check",
	}, func(cmd *cobra.Command, l config.Settings) error {
		if _, err := openNodeDirectory(cmd, l); err != nil {
			return err
		}
		return jobdir.RefuseOldShims(l.Dir)
	})
}

// openNodeDirectory unlocks the data directory if need be, and refuses one that holds no node.
func openNodeDirectory(cmd *cobra.Command, l config.Settings) (datadir.Dir, error) {
	dir := datadir.Dir{Path: l.Dir, FS: disk.Real, Log: logger(l, cmd.ErrOrStderr())}
	if l.KeyCommand != "" && fscrypt.Locked(l.Dir) {
		if err := diskkey.Command(l.KeyCommand).Unlock(cmd.Context(), l.Dir); err != nil {
			return dir, err
		}
	}
	switch isNode, err := dir.Has(datadir.FileNode); {
	case isNode || err != nil:
		return dir, err
	case fscrypt.Locked(l.Dir):
		return dir, errs.E(errs.Permission, cmd.Name(), l.Dir, "the directory is encrypted and locked").WithRemedy("run this as root, with --key-command")
	}
	return dir, errs.E(errs.NotFound, cmd.Name(), l.Dir, "there is no node here").WithRemedy("run this as root, and give the node's directory with --dir")
}

func convertCommand() *cobra.Command {
	return withNodeSettings(&cobra.Command{
		Use: "convert", Short: "Convert a stopped node's data that is older than a finalized 0.5", Args: cobra.NoArgs,
		Long: `Convert the data directory of this server node or witness, if it is older than a finalized 0.5.
This cannot be undone: releases before 0.5 then refuse the directory. Make a backup first.

Stop the daemons of all server nodes and witnesses, run this command on each, and start them all.
The cluster serves files and jobs again once every one of them has started, or has been removed
with unum remove. The command takes a moment whatever the size of the data, changes nothing if it
fails, and can be repeated. A client node converts its directory by itself.`,
		Example: "  sudo unum down --drain\n  sudo unum upgrade convert\n  sudo unum up -d",
	}, convertNode)
}

func convertNode(cmd *cobra.Command, l config.Settings) error {
	if _, runs, _ := daemon.Running(pidPath()); runs || process.CountJobs(process.ShimSocket, socket.Path()) > 0 {
		return errs.E(errs.Busy, "convert", l.Dir, "the node's daemon or some of its jobs still run").WithRemedy("sudo unum down --drain")
	}
	if fusefs.IsKept(l.Mount) { // its memory can hold writes that only the previous release can flush
		return errs.E(errs.Busy, "convert", l.Dir, "%s is still mounted, and waits for the next daemon", l.Mount).
			WithRemedy("start the previous release, and stop it with sudo unum down")
	}
	dir, err := openNodeDirectory(cmd, l)
	if err != nil {
		return err
	}
	converted, err := convertDirectory(migrations.Node{Dir: dir, Disks: l.Disks.Add})
	if err != nil {
		return err
	}
	if converted {
		fmt.Fprintln(cmd.OutOrStdout(), seen(l.Dir), "is converted; when all server nodes and witnesses are, start them with sudo unum up -d")
	} else {
		fmt.Fprintln(cmd.OutOrStdout(), seen(l.Dir), "needs no conversion")
	}
	return nil
}

// convertDirectory holds the directory's lock, which a daemon with another socket would have.
func convertDirectory(n migrations.Node) (converted bool, err error) {
	lock, err := n.Dir.Lock()
	if err != nil {
		return false, err
	}
	converted, err = n.Convert()
	return converted, errors.Join(err, lock.Close())
}
