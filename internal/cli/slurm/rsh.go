package slurm

import (
	"context"
	"errors"
	"os"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/job/step"
)

const rshName = "rsh"

// MPI launchers pass these when they take the program for ssh.
var rshOptions = []option{
	{"no-input", 'n', "", "read from /dev/null"},
	{"no-tty", 'T', "", "no effect: the command never has a terminal"},
	{"no-x11", 'x', "", "no effect: X11 is never forwarded"},
	{"quiet", 'q', "", "no effect: only errors are printed"},
}

// rsh replaces this process with one that has a shell on a node read the words.
func rsh(_ context.Context, c *call) error {
	if len(c.operands) < 2 {
		return errors.New("want a host and a command")
	}
	argv, err := step.Shell(c.operands[0], strings.Join(c.operands[1:], " "))
	if err != nil {
		return err
	}
	if c.has("no-input") {
		null, err := unix.Open(os.DevNull, unix.O_RDONLY|unix.O_CLOEXEC, 0)
		if err == nil {
			err = unix.Dup3(null, 0, 0)
		}
		if err != nil {
			return &os.PathError{Op: "open", Path: os.DevNull, Err: err}
		}
	}
	return &os.PathError{Op: "execute", Path: argv[0], Err: syscall.Exec(argv[0], argv, step.Environ())}
}
