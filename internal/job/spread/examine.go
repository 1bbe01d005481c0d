package spread

import (
	"fmt"
	"io"
	"os"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/pipes"
)

// Plan says how another node can run a child.
type Plan struct {
	Child jobapi.Child
	Pipes *pipes.Set
}

// Examine returns the plan for the calling process's invocation, or why that might have another result on another node.
func (v *Invocation) Examine() (*Plan, *jobapi.Stayed) {
	plan := &Plan{Child: jobapi.Child{Program: v.Name}, Pipes: pipes.NewSet(v.Env)}
	stay := plan.examineStandard()
	if stay == nil {
		stay = plan.examineInherited()
	}
	if stay == nil {
		stay = v.examineWords(plan.Pipes.Env)
	}
	if stay != nil {
		stay.Program = v.Name
	}
	return plan, stay
}

func badDescriptor(fd int) *jobapi.Stayed {
	target, _ := os.Readlink(fdPath(fd))
	return &jobapi.Stayed{Reason: jobstate.StayDescriptor, Example: fmt.Sprintf("%d, which is %s", fd, target)}
}

func isTerminal(fd int) bool {
	_, err := unix.IoctlGetTermios(fd, unix.TCGETS)
	return err == nil
}

// examineStandard decides how descriptors 0, 1 and 2 are forwarded.
func (p *Plan) examineStandard() *jobapi.Stayed {
	var st [3]unix.Stat_t
	for fd := range st {
		if unix.Fstat(fd, &st[fd]) != nil {
			return badDescriptor(fd)
		}
	}
	same := func(a, b int) bool { return st[a].Dev == st[b].Dev && st[a].Ino == st[b].Ino }
	for fd := range st {
		flags, _ := unix.FcntlInt(uintptr(fd), unix.F_GETFL, 0)
		wrongWay := fd == 0 && flags&unix.O_ACCMODE == unix.O_WRONLY || fd > 0 && flags&unix.O_ACCMODE == unix.O_RDONLY
		ok := false
		switch st[fd].Mode & unix.S_IFMT {
		case unix.S_IFIFO:
			ok = !wrongWay
		case unix.S_IFSOCK: // some runtimes use socket pairs as pipes; a connection that is read and written is more than that
			kind, _ := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_TYPE)
			domain, _ := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_DOMAIN)
			ok = kind == unix.SOCK_STREAM && domain == unix.AF_UNIX && (fd == 0 || !same(0, fd))
		case unix.S_IFCHR:
			if fd == 0 && isTerminal(fd) {
				return &jobapi.Stayed{Reason: jobstate.StayTerminal}
			}
			ok = st[fd].Rdev == unix.Mkdev(1, 3) || isTerminal(fd) // the former is /dev/null
		case unix.S_IFREG:
			offset, _ := unix.Seek(fd, 0, io.SeekCurrent)
			appends := flags&unix.O_APPEND != 0
			if fd == 0 {
				p.Child.Input = reopenable(&st[0], offset)
				ok = p.Child.Input != nil && flags&unix.O_ACCMODE == unix.O_RDONLY
			} else {
				// A program may seek in its output, but not in a log, which should also grow while the program runs.
				if fd == 1 && !appends && !same(1, 2) {
					p.Child.Spool, p.Child.SpoolAt = true, offset
				}
				ok = !wrongWay && (appends || offset >= st[fd].Size)
			}
		}
		if !ok {
			return badDescriptor(fd)
		}
	}
	return nil
}

// reopenable describes the regular file that is descriptor 0, or returns nil if another node cannot open it.
func reopenable(st *unix.Stat_t, offset int64) *jobapi.InputFile {
	path, err := os.Readlink(fdPath(0))
	if err != nil || !sameFile(path, fdPath(0)) || !isShared(path) {
		return nil
	}
	return &jobapi.InputFile{Path: []byte(path), Offset: offset, Size: st.Size, Time: st.Mtim.Nano()}
}

// examineInherited adds all other descriptors to the plan. They must be pipes.
func (p *Plan) examineInherited() *jobapi.Stayed {
	open, err := descriptors("/proc/self/fd")
	if err != nil {
		return &jobapi.Stayed{Reason: jobstate.StayDescriptor, Example: err.Error()}
	}
	p.Pipes.AddJobServer()
	for _, fd := range open {
		if pipes.Inherited(fd) && !p.Pipes.Add(fd) && !p.Pipes.AddLeakedPair(fd, open) {
			return badDescriptor(fd)
		}
	}
	return nil
}
