package txclient

import (
	"errors"
	"io"
	"os"
	"sync"
	"sync/atomic"

	"golang.org/x/sys/unix"
)

// inputPiece is how many bytes of input are read at a time.
const inputPiece = 64 << 10

// input gives each run of a command the same standard input. It reads a pipe only as far as the fastest run
// asks, and keeps that in a temporary file for the others.
type input struct {
	source *os.File // nil: there is no input
	start  int64    // where a regular file begins; -1 for a stream

	filling sync.Mutex // held while the stream is read
	spool   *os.File
	size    atomic.Int64 // of spool
	end     error        // of the stream

	failure atomic.Pointer[error]
}

// newInput treats a terminal as empty, because one user cannot answer several runs.
func newInput(f *os.File) *input {
	fd := int(f.Fd())
	flags, _ := unix.FcntlInt(uintptr(fd), unix.F_GETFL, 0)
	if _, err := unix.IoctlGetTermios(fd, unix.TCGETS); err == nil || flags&unix.O_ACCMODE == unix.O_WRONLY { // as under nohup
		return &input{}
	}
	if info, err := f.Stat(); err == nil && info.Mode().IsRegular() {
		if start, err := f.Seek(0, io.SeekCurrent); err == nil {
			return &input{source: f, start: start}
		}
	}
	return &input{source: f, start: -1}
}

// tempFile returns a file without a name.
func tempFile() (*os.File, error) {
	f, err := os.CreateTemp("", "unum-tx-")
	if err != nil {
		return nil, err
	}
	if err := os.Remove(f.Name()); err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return f, nil
}

// feed copies the input to w until either ends, and closes w. An error is recorded first, so that no run can
// succeed unnoticed on truncated input.
func (in *input) feed(w io.WriteCloser) {
	defer w.Close()
	buf := make([]byte, inputPiece)
	for off := int64(0); in.source != nil; {
		n, err := in.read(buf, off)
		if err != nil && err != io.EOF {
			in.failure.Store(&err)
		}
		if _, gone := w.Write(buf[:n]); gone != nil || err != nil {
			return
		}
		off += int64(n)
	}
}

// err returns why a run may have missed some input.
func (in *input) err() error {
	if err := in.failure.Load(); err != nil {
		return *err
	}
	return nil
}

func (in *input) read(buf []byte, off int64) (int, error) {
	if in.start >= 0 {
		return in.source.ReadAt(buf, in.start+off)
	}
	if off == in.size.Load() {
		if err := in.fill(buf, off); err != nil {
			return 0, err
		}
	}
	return in.spool.ReadAt(buf[:min(int64(len(buf)), in.size.Load()-off)], off)
}

// fill makes the spool longer than off.
func (in *input) fill(buf []byte, off int64) error {
	in.filling.Lock()
	defer in.filling.Unlock()
	for in.end == nil && off == in.size.Load() {
		var n int
		if n, in.end = in.source.Read(buf); n == 0 {
			continue
		}
		if in.spool == nil {
			if in.spool, in.end = tempFile(); in.end != nil {
				break
			}
		}
		if _, in.end = in.spool.Write(buf[:n]); in.end == nil {
			in.size.Add(int64(n))
		}
	}
	if off < in.size.Load() {
		return nil
	}
	return in.end
}
