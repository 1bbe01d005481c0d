// Package links creates and recognizes the links through which the unum program acts as Slurm's commands. It is
// separate from package slurm because the light program needs it.
package links

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/unum-os/unum/internal/base/errs"
)

// names are those of the links. A prefix keeps rsh from hiding the system's.
var names = []string{"sbatch", "squeue", "scancel", "sacct", "sinfo", "srun", "salloc", "sbcast", "scontrol", "sacctmgr", "sshare", "unum-rsh"}

// Command returns the subcommand of unum slurm that a program's name stands for.
func Command(name string) (string, bool) {
	return strings.TrimPrefix(name, "unum-"), slices.Contains(names, name)
}

// Brief reports whether a subcommand of unum slurm normally ends at once, so that its start is most of its cost.
func Brief(command string) bool {
	return slices.Contains([]string{"sbatch", "squeue", "scancel", "sacct", "sinfo", "scontrol", "sacctmgr", "sshare"}, command)
}

// Install creates dir and, in it, the links to program. It replaces links to another copy of Unum. If a name belongs to
// anything else, it changes nothing.
func Install(dir, program string) error {
	var missing []string
	for _, name := range names {
		path := filepath.Join(dir, name)
		target, _ := os.Readlink(path)
		switch _, err := os.Lstat(path); {
		case target == program:
		case errors.Is(err, fs.ErrNotExist) || filepath.Base(target) == "unum":
			missing = append(missing, path)
		case err != nil:
			return err
		case !sameFile(path, program):
			return errs.E(errs.Exists, "", "", "%s is another program", path).WithRemedy("choose another directory, and put it first in PATH")
		}
	}
	if err := os.MkdirAll(dir, 0o777); err != nil {
		return err
	}
	for _, path := range missing {
		if err := os.Remove(path); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		if err := os.Symlink(program, path); err != nil && !sameFile(path, program) { // another installation may be under way
			return err
		}
	}
	return nil
}

func sameFile(a, b string) bool {
	x, err1 := os.Stat(a)
	y, err2 := os.Stat(b)
	return err1 == nil && err2 == nil && os.SameFile(x, y)
}
