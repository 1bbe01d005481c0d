package shim

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/auth/fsuser"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/spread"
)

// spoolDir holds the output of a child that may seek in it. It is on a disk on most machines, unlike /tmp.
const spoolDir = "/var/tmp"

// childFiles are the regular files among the standard descriptors of a spread program (jobapi.Child).
type childFiles struct {
	input  *os.File
	offset int64    // of input, at the start
	spool  *os.File // the program's output
	begin  int64    // of the program's part of spool
	stream *os.File // the pipe that would have been its output
}

// createSpool precedes the change of the root, because the spool belongs on this node.
func (c *childFiles) createSpool(sp *Spec) error {
	child := sp.Program.Child
	if child == nil || !child.Spool || sp.Program.Stdio[1] != jobapi.Pipe {
		return nil
	}
	fd, err := unix.Open(spoolDir, unix.O_TMPFILE|unix.O_RDWR|unix.O_CLOEXEC, 0o600)
	if err != nil {
		return &os.PathError{Op: "create a file in", Path: spoolDir, Err: err}
	}
	c.spool, c.begin = os.NewFile(uintptr(fd), "spool"), child.SpoolAt
	_, err = c.spool.Seek(c.begin, io.SeekStart) // archives record their positions
	return errors.Join(err, c.spool.Chown(int(sp.UID), int(sp.GID)), c.spool.Truncate(c.begin))
}

// lay follows ends.lay, and replaces what that has put at descriptors 0 and 1.
func (c *childFiles) lay(sp *Spec) error {
	if c.spool != nil {
		fd, err := unix.FcntlInt(1, unix.F_DUPFD_CLOEXEC, 3)
		if err != nil {
			return err
		}
		c.stream = os.NewFile(uintptr(fd), "pipe")
		if err := unix.Dup3(int(c.spool.Fd()), 1, 0); err != nil {
			return err
		}
	}
	if sp.Program.Child == nil || sp.Program.Child.Input == nil {
		return nil
	}
	in := sp.Program.Child.Input
	if err := fsuser.As(sp.Who(), func() (err error) { c.input, err = openInput(in); return err }); err != nil {
		return err
	}
	c.offset = in.Offset
	return unix.Dup3(int(c.input.Fd()), 0, 0)
}

func openInput(in *jobapi.InputFile) (*os.File, error) {
	path := string(in.Path)
	at, err := unix.Open(path, unix.O_PATH|unix.O_CLOEXEC, 0) // to open a device or a named pipe has effects
	if err != nil {
		return nil, &os.PathError{Op: "open", Path: path, Err: err}
	}
	defer unix.Close(at)
	var st unix.Stat_t
	if unix.Fstat(at, &st) != nil || st.Mode&unix.S_IFMT != unix.S_IFREG || st.Size != in.Size || st.Mtim.Nano() != in.Time {
		return nil, fmt.Errorf("the input %s has changed", path)
	}
	fd, err := unix.Open(fmt.Sprintf("/proc/thread-self/fd/%d", at), unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, &os.PathError{Op: "open", Path: path, Err: err}
	}
	f := os.NewFile(uintptr(fd), path)
	_, err = f.Seek(in.Offset, io.SeekStart)
	return f, err
}

// end is called when nothing of the job runs any more. It sends the spool, and notes how much input was read.
func (c *childFiles) end(e *Exited) {
	if c.input != nil {
		if at, err := c.input.Seek(0, io.SeekCurrent); err == nil {
			e.Taken = new(at - c.offset)
		}
		c.input.Close()
	}
	if c.spool == nil {
		return
	}
	defer c.spool.Close()
	defer c.stream.Close()
	if err := c.sendSpool(); err != nil {
		e.Problem = err.Error()
	}
}

var errEarlierOutput = errors.New("the program has changed an earlier part of its output file, which is not possible on another node; do not spread it")

func (c *childFiles) sendSpool() error {
	size, err := c.spool.Seek(0, io.SeekEnd)
	if err != nil {
		return err
	} else if size < c.begin {
		return errEarlierOutput
	}
	at, err := c.spool.Seek(0, unix.SEEK_DATA)
	if errors.Is(err, unix.ENXIO) { // it is all a hole
		at = c.begin
	}
	for buf := make([]byte, min(c.begin, copyBuf)); at < c.begin; at += int64(len(buf)) {
		n, err := c.spool.ReadAt(buf[:min(c.begin-at, copyBuf)], at)
		if err != nil {
			return err
		} else if bytes.Count(buf[:n], []byte{0}) < n {
			return errEarlierOutput
		}
	}
	if _, err = io.Copy(c.stream, io.NewSectionReader(c.spool, c.begin, size-c.begin)); errors.Is(err, unix.EPIPE) {
		return nil // the caller knows, because its own write has failed
	}
	return err
}

// watchPrograms starts the watcher of a job with spread programs. Without one, the job has the same result, so a failure
// is only a warning on the job's stderr.
func (s *shim) watchPrograms() {
	if len(s.spec.Program.Spread) == 0 {
		return
	}
	// The watcher of such a job could also reach the node's own files through /proc/1.
	err := errors.New("the job has an image, another root or a transaction, which its children could not share")
	if s.spec.View == "" && s.spec.Root == nil && len(s.spec.Binds) == 0 {
		s.watcher, err = spread.Start(&s.spec.Program, s.spec.Who(), s.spec.Socket, s.null)
	}
	if err != nil {
		unix.Write(2, fmt.Appendf(nil, "unum: --spread has no effect: %v\n", err))
	}
}
