package shim

import (
	"bytes"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/auth/fsuser"
	"github.com/unum-os/unum/internal/auth/idmap"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/rootfs/deps"
)

// Who returns the job's user.
func (sp *Spec) Who() idmap.IDs { return idmap.IDs{UID: sp.UID, GID: sp.GID, Groups: sp.Groups} }

// look makes a program ready for this node, and says what it lacks here; nil if nothing. All is
// looked at as its user: what is closed to him is not told. It is called by the thread that
// starts the program.
func (sp *Spec) look() *Failed {
	if !sp.Look && !sp.Away {
		return nil
	}
	var lack *deps.Lack
	err := fsuser.As(sp.Who(), func() error {
		if sp.Away && sp.Program.Child == nil { // a child has its parent's directories
			leaveTemp(&sp.Program)
		}
		if sp.Look {
			lack = deps.Missing(&sp.Program, sp.Away)
		}
		return nil
	})
	switch {
	case err != nil:
		return &Failed{Step: StepIdentity, Errno: int(errno(err))}
	case lack == nil:
		return nil
	case lack.Dir:
		return &Failed{Step: StepChdir, Errno: int(unix.ENOENT)}
	default:
		return &Failed{Step: StepExec, Errno: int(unix.ENOENT), Text: lack.Name}
	}
}

// leaveTemp takes TMPDIR away if this node has no such directory: programs take /tmp then. Where
// users have one each it is made when they log in.
func leaveTemp(p *jobapi.Program) {
	if dir := p.Getenv("TMPDIR"); strings.HasPrefix(dir, "/") && deps.Gone(dir) {
		p.Env = slices.DeleteFunc(slices.Clone(p.Env), func(e []byte) bool { return bytes.HasPrefix(e, []byte("TMPDIR=")) })
		if p.Getenv("SLURM_JOB_ID") != "" { // its script relies on the variable
			p.Env = append(p.Env, []byte("TMPDIR=/tmp"))
		}
	}
}
