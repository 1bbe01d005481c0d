package criu

import (
	"errors"
	"os"

	"github.com/checkpoint-restore/go-criu/v8/crit/images/fdinfo"
	pipedata "github.com/checkpoint-restore/go-criu/v8/crit/images/pipe-data"
	"golang.org/x/sys/unix"
)

// Pipe is a dumped pipe.
type Pipe struct {
	Ino  uint64
	size uint32 // 0: the default
	data []byte
}

// TwoWayPipes returns the pipes that a descriptor has open for both reading and writing. In a pipe that CRIU creates,
// such a descriptor can lose its write access. In one that CRIU is given, it does not.
func (im *Images) TwoWayPipes() (pipes []*Pipe, err error) {
	byID := map[uint32]*Pipe{}
	files, _ := im.open("files.img")
	for f := new(fdinfo.FileEntry); files.next(f); {
		if p := f.GetPipe(); p.GetFlags()&unix.O_ACCMODE == unix.O_RDWR && byID[p.GetPipeId()] == nil {
			byID[p.GetPipeId()] = &Pipe{Ino: uint64(p.GetPipeId())}
			pipes = append(pipes, byID[p.GetPipeId()])
		}
	}
	if len(pipes) == 0 {
		return nil, files.err
	}
	contents, _ := im.open("pipes-data.img")
	for e := new(pipedata.PipeDataEntry); contents.next(e); {
		if data, p := contents.take(e.GetBytes()), byID[e.GetPipeId()]; p != nil {
			p.size, p.data = e.GetSize(), data
		}
	}
	return pipes, errors.Join(files.err, contents.err)
}

// Open creates the pipe with its contents, and returns the end for reading. It has no writer until CRIU reopens it.
func (p *Pipe) Open() (*os.File, error) {
	var ends [2]int
	if err := unix.Pipe2(ends[:], unix.O_CLOEXEC|unix.O_NONBLOCK); err != nil {
		return nil, err
	}
	defer unix.Close(ends[1])
	err := unix.Fchmod(ends[0], 0o666) // for /dev/fd in the job; others cannot reach it, because it has no name
	if err == nil && p.size > 0 {
		_, err = unix.FcntlInt(uintptr(ends[1]), unix.F_SETPIPE_SZ, int(p.size))
	}
	for rest, n := p.data, 0; err == nil && len(rest) > 0; rest = rest[max(n, 0):] {
		n, err = unix.Write(ends[1], rest)
	}
	if err != nil {
		unix.Close(ends[0])
		return nil, err
	}
	return os.NewFile(uintptr(ends[0]), "pipe"), nil
}
