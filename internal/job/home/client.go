package home

import (
	"os"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/taskrunner"
)

// clientMemlock bounds the locked memory of a client's job, in bytes. It is the kernel's default.
const clientMemlock = 8 << 20

// CheckFromClient refuses a request that cannot work from a client node, whose own files no job can see.
func CheckFromClient(a *jobapi.Ask) error {
	if err := check(a); err != nil {
		return err
	}
	p := &a.Program
	chosen := a.Root != "" || a.On != "" && string(p.Argv[0]) != taskrunner.Name // the user has said whose files are meant
	switch {
	case len(a.SSHAgent) > 0:
		return errs.E(errs.NotSupported, "", "", "--ssh-agent is not available on a client node: jobs cannot connect to its sockets").
			WithRemedy("ssh -A to a server node, and run the command there")
	case a.Root == jobapi.RootHome:
		return errs.E(errs.NotSupported, "", "", "--root home is not available on a client node: jobs cannot see its files").
			WithRemedy("--root with a directory in /unum, or an archive")
	case !chosen && !p.InTree() && string(p.Cwd) != "/":
		return errs.E(errs.NotSupported, "", "", "the working directory %q is on this client node, whose files jobs cannot see", p.Cwd).
			WithRemedy("cd /unum; or --root here, to use the same path on the job's node")
	}
	return nil
}

// confineClient is Confine for a client's user, who has no process here. The job gets at most the daemon's
// resource limits, and the kernel's defaults for those that grant a privilege.
func confineClient(a *jobapi.Ask) error {
	if err := CheckFromClient(a); err != nil {
		return err
	}
	own := limits(os.Getpid())
	if len(own) <= unix.RLIMIT_RTPRIO {
		return errs.E(errs.IO, "", "", "cannot read the daemon's resource limits")
	}
	defaultProcesses := own[unix.RLIMIT_SIGPENDING].Max // the kernel starts both at the same value
	for r, most := range map[int]uint64{unix.RLIMIT_NICE: 0, unix.RLIMIT_RTPRIO: 0, unix.RLIMIT_MEMLOCK: clientMemlock, unix.RLIMIT_NPROC: defaultProcesses} {
		own[r].Cur, own[r].Max = min(own[r].Cur, most), min(own[r].Max, most)
	}
	lower(&a.Program, own, 0)
	a.Like = nil // it describes the client's files, not the home's
	return nil
}
