package shim

import (
	"bytes"
	"slices"
	"strings"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/proc/jobapi"
	"github.com/unum-os/unum/internal/proc/needs"
)

// look makes a program ready for this node, and says what it lacks here; nil if nothing. All is
// looked at as its user: what is closed to him is not told. It is called by the thread that
// starts the program.
func (sp *Spec) look() *Failed {
	if !sp.Look && !sp.Away {
		return nil
	}
	defer lookAs(nil, 0, 0)
	if err := lookAs(sp.Groups, int(sp.UID), int(sp.GID)); err != nil {
		return &Failed{Step: StepIdentity, Errno: int(errno(err))}
	}
	if sp.Away {
		leaveTemp(&sp.Program)
	}
	if !sp.Look {
		return nil
	}
	switch lack := needs.Missing(&sp.Program, sp.Away); {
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
	if dir := p.Getenv("TMPDIR"); strings.HasPrefix(dir, "/") && needs.Gone(dir) {
		p.Env = slices.DeleteFunc(slices.Clone(p.Env), func(e []byte) bool { return bytes.HasPrefix(e, []byte("TMPDIR=")) })
	}
}

// lookAs has this thread open files as somebody, and no other.
func lookAs(groups []uint32, uid, gid int) error {
	if _, err := unix.SetfsuidRetUid(0); err != nil { // to change the rest
		return err
	}
	if _, _, en := unix.RawSyscall(unix.SYS_SETGROUPS, uintptr(len(groups)), uintptr(unsafe.Pointer(unsafe.SliceData(groups))), 0); en != 0 {
		return en
	}
	if _, err := unix.SetfsgidRetGid(gid); err != nil {
		return err
	}
	_, err := unix.SetfsuidRetUid(uid)
	return err
}
