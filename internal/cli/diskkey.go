package cli

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/spf13/cobra"

	"github.com/unum-os/unum/internal/base/backoff"
	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/control/socket"
	"github.com/unum-os/unum/internal/job/driver/process"
	"github.com/unum-os/unum/internal/member/config"
	"github.com/unum-os/unum/internal/member/diskkey"
	"github.com/unum-os/unum/internal/node"
	"github.com/unum-os/unum/internal/store/disks"
	"github.com/unum-os/unum/internal/sys/daemon"
	"github.com/unum-os/unum/internal/sys/fscrypt"
)

const (
	// keyRetryFirst is the first pause between two runs of key-command.
	keyRetryFirst = time.Second
	// keyRetryMost is the longest, and so the delay after the key has become available.
	keyRetryMost = 10 * time.Second
)

// awaitsKey reports whether the daemon must fetch a key before anything is known about its node.
func awaitsKey(c node.Config) bool { return c.DiskKey.Command != "" && fscrypt.Locked(c.Dir) }

// awaitDataDir opens the data directory, and waits for the key of a locked one: after a power loss, its source may boot later.
func (s *starting) awaitDataDir(ctx context.Context, c node.Config, super daemon.Notifier) error {
	if !awaitsKey(c) {
		return c.DiskKey.Open(ctx)
	}
	c.Log.Info("running key-command to unlock the data directory", "dir", c.Dir)
	waiting := "the daemon is waiting for the key of " + c.Dir
	defer socket.Announce(c.Socket, waiting+"; its log says why")()
	_ = super.Tell("STATUS=" + waiting) // serve reports a supervisor that cannot be told
	defer time.AfterFunc(readyLimit, func() { _ = super.Tell("READY=1") }).Stop()
	for last, delay := "", backoff.New(keyRetryFirst, keyRetryMost); ; delay.Wait(ctx) {
		switch err := c.DiskKey.Open(ctx); {
		case ctx.Err() != nil:
			return context.Cause(ctx)
		case err == nil:
			return s.checkMachine(c)
		case errs.Line(err) != last:
			last = errs.Line(err)
			c.Log.Error("waiting for the key of the data directory", "dir", c.Dir, "err", last)
		}
	}
}

func diskCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use: "disk", Short: "Encrypt and unlock a node's directories by hand",
		Long: `Encrypt and unlock a node's directories by hand. A node with the setting key-command does both
by itself; these commands are for converting a node, and for rescuing its data.`,
		Example: "  sudo unum disk encrypt /mnt/d1/unum /var/lib/unum",
	}
	cmd.AddCommand(
		diskKeyCommand("encrypt", "Replace a stopped node's directories with encrypted copies, or create empty ones",
			"  sudo unum down --drain\n  sudo unum disk encrypt /mnt/d1/unum /var/lib/unum", encryptDirs),
		diskKeyCommand("unlock", "Unlock directories until their disks are unmounted; name the data directory last",
			"  sudo unum disk unlock --key-command 'cat /media/stick/key' /mnt/d1/unum /var/lib/unum", diskkey.Command.Unlock))
	return cmd
}

// encryptDirs keeps the daemon from starting meanwhile.
func encryptDirs(command diskkey.Command, ctx context.Context, dirs ...string) error {
	return hold(func() error {
		if process.CountJobs(process.ShimSocket, socket.Path()) > 0 { // they would keep writing to the former files
			return errs.E(errs.Busy, "encrypt", "", "the node still has jobs").WithRemedy("sudo unum down --drain")
		}
		for _, dir := range dirs {
			dir, err := filepath.Abs(dir)
			if err != nil {
				return err
			}
			if target, err := filepath.EvalSymlinks(dir); err == nil {
				dir = target
			} else {
				fmt.Println(seen(dir), "does not exist; creating an empty directory")
			}
			if err := command.Encrypt(ctx, dir); err != nil {
				return err
			}
			fmt.Println(seen(dir), "is encrypted")
			if _, err := os.Lstat(dir + diskkey.UnusedSuffix); err == nil {
				fmt.Println(seen(dir+diskkey.UnusedSuffix), "has its former files; delete it when the node runs again")
			}
		}
		return checkExtraDisks(dirs)
	})
}

// checkExtraDisks names a disk that a conversion has left out, because its node would report its blocks as lost.
func checkExtraDisks(dirs []string) error {
	for _, dir := range dirs {
		known, err := disks.Known(disk.Real, dir)
		if err != nil {
			return err
		}
		for _, path := range known {
			if own := disks.OwnDir(path); !fscrypt.SameKey(own, dir) {
				return errs.E(errs.Invalid, "encrypt", dir, "the node cannot use its extra disk %s until that has the same key", path).
					WithRemedy("mount the disk, and repeat the command with %s", own)
			}
		}
	}
	return nil
}

func diskKeyCommand(name, short, example string, do func(diskkey.Command, context.Context, ...string) error) *cobra.Command {
	var file, command string
	cmd := &cobra.Command{
		Use: name + " DIR...", Short: short, Example: example, Args: cobra.MinimumNArgs(1),
		RunE: func(cmd *cobra.Command, dirs []string) error {
			l, err := config.Load(file, nil)
			if err != nil {
				return err
			}
			if command = cmp.Or(command, l.KeyCommand); command == "" {
				return refuse(cmd, "the settings file has no key-command; give --key-command")
			}
			return do(diskkey.Command(command), cmd.Context(), dirs...)
		},
	}
	fileFlag(cmd, &file)
	cmd.Flags().StringVar(&command, "key-command", "", "shell command that prints the key (default: the setting)")
	return cmd
}
