package diskkey

import (
	"context"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/member/datadir"
	"github.com/unum-os/unum/internal/sys/fscrypt"
)

// UnusedSuffix names the directory beside a converted one. It holds first the unfinished copy and then the former
// files, so after a crash at any point it can be deleted.
const UnusedSuffix = ".unused"

// Encrypt gives a directory the command's key. It creates a missing one, and replaces one of a stopped node with an
// encrypted copy. dir is clean and has no symbolic links.
func (c Command) Encrypt(ctx context.Context, dir string) error {
	return c.with(ctx, func(key *fscrypt.Key) error {
		if key.Check(dir) == nil {
			return errors.Join(key.Unlock(dir), disk.SyncDir(disk.Real, filepath.Dir(dir))) // an interrupted conversion may lack the sync
		}
		if fscrypt.Locked(dir) {
			return errs.E(errs.Permission, "encrypt", dir, "it is locked with another key").WithRemedy("sudo unum disk unlock --key-command OLD-COMMAND %s", dir)
		}
		if has(dir, datadir.FileNode) || has(dir, datadir.DirBlocks) {
			return errs.Wrap(c.convert(ctx, key, dir), "convert", dir)
		}
		return c.encrypt(ctx, key, dir)
	})
}

func (c Command) convert(ctx context.Context, key *fscrypt.Key, dir string) error {
	if err := c.checkWithout(ctx, key, dir); err != nil {
		return err
	}
	spare := dir + UnusedSuffix
	if fscrypt.MountPoint(dir) {
		return errs.E(errs.Invalid, "", "", "the top directory of a file system cannot be encrypted").
			WithRemedy("move its files into %s, set dir to that directory, and convert it", filepath.Join(dir, "node"))
	} else if has(spare, ".") {
		return errs.E(errs.Exists, "", "", "an earlier conversion has left %s", spare).WithRemedy("delete that directory")
	} else if parts := Elsewhere(dir); len(parts) > 0 {
		return errs.E(errs.Invalid, "", "", "%s is a symbolic link or a mount point, so its files would stay unencrypted", parts[0]).
			WithRemedy("move those files into the directory")
	}
	isData := has(dir, datadir.FileNode)
	if isData {
		lock, err := datadir.Dir{Path: dir, FS: disk.Real}.Lock()
		if err != nil {
			return err
		}
		defer lock.Close()
	}
	err := c.encrypt(ctx, key, spare)
	if err == nil && isData {
		err = mark(spare)
	}
	if err == nil {
		err = copyDurably(ctx, dir, spare)
	}
	if err != nil {
		return errors.Join(err, os.RemoveAll(spare))
	}
	// If the directory were missing for a moment, a reboot could create a new cluster there.
	if err := unix.Renameat2(unix.AT_FDCWD, spare, unix.AT_FDCWD, dir, unix.RENAME_EXCHANGE); err != nil {
		return err
	}
	return disk.SyncDir(disk.Real, filepath.Dir(dir))
}

// checkWithout runs the command as after a boot, when nothing in the directory can be read.
func (c Command) checkWithout(ctx context.Context, key *fscrypt.Key, dir string) error {
	quote := func(s string) string { return "'" + strings.ReplaceAll(s, "'", `'\''`) + "'" }
	hidden := Command(`exec unshare --mount sh -c 'mount -t tmpfs -o ro none "$1" && exec sh -c "$2"' sh ` + quote(dir) + " " + quote(string(c)))
	err := hidden.with(ctx, func(again *fscrypt.Key) error {
		if *again != *key {
			return errors.New("key-command prints another key")
		}
		return nil
	})
	if err != nil {
		return errs.E(errs.Invalid, "", "", "without this directory, which would be locked after a boot, %s", errs.Line(err)).WithRemedy("keep the key and its script elsewhere")
	}
	return nil
}

// Elsewhere lists the parts of a node's directory that an administrator has moved, with a symbolic link or a mount.
func Elsewhere(dir string) (parts []string) {
	for _, parent := range []string{dir, filepath.Join(dir, datadir.DirGroups), filepath.Join(dir, datadir.DirBlocks)} {
		entries, _ := os.ReadDir(parent) // not every node has each
		for _, e := range entries {
			if path := filepath.Join(parent, e.Name()); e.Type() == os.ModeSymlink || e.IsDir() && fscrypt.MountPoint(path) {
				parts = append(parts, path)
			}
		}
	}
	return parts
}

func copyDurably(ctx context.Context, from, to string) error {
	f, err := os.Open(to) // syncfs reports the write errors since the open
	if err != nil {
		return err
	}
	defer f.Close()
	cp := exec.CommandContext(ctx, "cp", "-a", "--", from+"/.", to)
	cp.SysProcAttr = &unix.SysProcAttr{Pdeathsig: unix.SIGKILL} // an orphan would write into the next attempt's copy
	if out, err := cp.CombinedOutput(); err != nil {
		first, _, _ := strings.Cut(string(out), "\n")
		return errs.E(errs.IO, "", "", "the copy failed (%v), and the directory is unchanged: %s", err, first)
	}
	return unix.Syncfs(int(f.Fd()))
}
