package spread

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"syscall"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/control/socket"
	"github.com/unum-os/unum/internal/job/jobapi"
)

// StandInName is the argv[0] that makes the light binary a stand-in.
const StandInName = "unum-child"

// maxSignal is the kernel's highest signal number.
const maxSignal = 64

// reportLimit is how long a child that stays waits for the daemon to count it.
const reportLimit = time.Second

// Invocation is the execve that a stand-in replaces.
type Invocation struct {
	Name    string // of the spread program
	Socket  string // the daemon's, which the child's environment may lack
	Path    string // as it was passed to execve
	Script  bool   // the file begins with #!
	Ignored uint64 // the signals that the program inherits as ignored; bit 0 is signal 1

	Argv, Env []string
}

// prefix returns the stand-in's arguments that precede the program's.
func (v *Invocation) prefix() []string {
	return []string{StandInName, v.Socket, strconv.FormatUint(v.Ignored, 16), strconv.FormatBool(v.Script), v.Name, v.Path}
}

// Parse returns the invocation of a stand-in with these arguments and variables.
func Parse(args, env []string) (*Invocation, error) {
	v := &Invocation{Env: env}
	n := len(v.prefix())
	if len(args) < n {
		return nil, errors.New("a job's watcher starts this internal command; do not run it directly")
	}
	v.Socket, v.Script, v.Name, v.Path, v.Argv = args[1], args[3] == "true", args[4], args[5], args[n:]
	if len(v.Argv) == 0 { // as Linux has it since 5.18
		v.Argv = []string{""}
	}
	// The kernel has replaced a script's argv[0] by its interpreter and its path, and does so again at the next execve.
	if i := slices.Index(v.Argv[1:], v.Path); v.Script && i >= 0 {
		v.Argv = v.Argv[1+i:]
	}
	var err error
	v.Ignored, err = strconv.ParseUint(args[2], 16, 64)
	return v, err
}

// Ignores reports whether the program inherits a signal as ignored.
func (v *Invocation) Ignores(sig syscall.Signal) bool { return v.Ignored>>(sig-1)&1 != 0 }

// Disguise gives the stand-in the program's name, for ps and pkill. It must be called on the main thread.
func (v *Invocation) Disguise() {
	if name, err := unix.BytePtrFromString(filepath.Base(v.Path)); err == nil {
		unix.Prctl(unix.PR_SET_NAME, uintptr(unsafe.Pointer(name)), 0, 0, 0)
	}
}

// RestoreSignals takes all signals from the Go runtime, and gives them the actions that the program inherits.
func (v *Invocation) RestoreSignals() {
	for sig := syscall.Signal(1); sig <= maxSignal; sig++ {
		var action [4]uint64 // struct sigaction, whose handler is 0 for the default and 1 to ignore
		if v.Ignores(sig) {
			action[0] = 1
		} else if sig == unix.SIGURG { // the runtime needs it, and execve resets it
			continue
		}
		unix.RawSyscall6(unix.SYS_RT_SIGACTION, uintptr(sig), uintptr(unsafe.Pointer(&action)), 0, 8, 0, 0)
	}
}

// Stay replaces the stand-in with the program. It returns only if that fails.
func (v *Invocation) Stay() error {
	for v.RestoreSignals(); ; {
		if err := syscall.Exec(v.Path, v.Argv, v.Env); err != unix.EINTR {
			return &os.PathError{Op: "execute", Path: v.Path, Err: err}
		}
	}
}

// Report has the daemon count a child that stays. If that fails, only the count is lost.
func Report(s *jobapi.Stayed) {
	ctx, cancel := context.WithTimeout(context.Background(), reportLimit)
	defer cancel()
	if c, err := socket.Dial(ctx, socket.Path()); err == nil {
		defer c.Close()
		c.Call(ctx, jobapi.VerbStayed, wire.MustMarshal(s))
	}
}
