package each

import (
	"bufio"
	"bytes"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"io"
	"os"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
)

// resumeFile holds the command, then each Result in the order of printing. Lines that ended with code 0 do
// not run again.
type resumeFile struct {
	f    *os.File
	done map[[16]byte]int // how often each line was, and has not come again
}

// heading is its first line.
type heading struct {
	Command [][]byte `json:"unum_each"` // the template, as bytes: in base64
}

func openResumeFile(path string, argv []string) (*resumeFile, error) {
	f, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE|os.O_APPEND, 0o666)
	if err != nil {
		return nil, err
	}
	b := &resumeFile{f: f, done: map[[16]byte]int{}}
	if err := b.open(argv); err != nil {
		f.Close()
		return nil, errs.Wrap(err, "resume from", path)
	}
	return b, nil
}

func (b *resumeFile) open(argv []string) error {
	if err := unix.Flock(int(b.f.Fd()), unix.LOCK_EX|unix.LOCK_NB); err != nil {
		if err == unix.EWOULDBLOCK {
			return errs.E(errs.Busy, "", "", "another unum each is writing it")
		}
		return err
	}
	var h heading
	for _, a := range argv {
		h.Command = append(h.Command, []byte(a))
	}
	in := bufio.NewReaderSize(b.f, 64<<10)
	first, err := in.ReadBytes('\n')
	first = bytes.TrimPrefix(first, []byte("\ufeff")) // of an editor; UTF-16 stays refused, because this file is appended to
	if len(first) == 0 && err == io.EOF {
		return b.write(h)
	}
	var was heading
	if err != nil || json.Unmarshal(first, &was) != nil || !bytes.HasPrefix(first, []byte(`{"unum_each":`)) {
		return errs.E(errs.Invalid, "", "", "it is not a resume file of unum each").WithRemedy("name another file; a new one is created")
	}
	if !slices.EqualFunc(h.Command, was.Command, bytes.Equal) {
		return errs.E(errs.Invalid, "", "", "it belongs to another command: %q", was.Command).WithRemedy("name another file; a new one is created")
	}
	for {
		line, err := in.ReadBytes('\n')
		if err != nil {
			if len(line) > 0 { // whoever wrote it was killed in the middle
				_, err = b.f.Write([]byte("\n"))
				return err
			}
			if err == io.EOF {
				err = nil
			}
			return err
		}
		var r Result
		if json.Unmarshal(line, &r) == nil && r.Line != 0 && r.Code == 0 {
			in := r.Input64
			if r.Input != nil {
				in = []byte(*r.Input)
			}
			b.done[key(in)]++
		}
	}
}

// key stands for a line of input, wherever it is: lists grow, and are sorted anew.
func key(line []byte) [16]byte {
	sum := sha256.Sum256(line)
	return [16]byte(sum[:16])
}

// take reports whether the task need not run again. Of lines that are alike that holds for as many as were done.
func (b *resumeFile) take(t *task) bool {
	if b == nil {
		return false
	}
	k := key(t.line)
	if b.done[k] == 0 {
		return false
	}
	b.done[k]--
	return true
}

func (b *resumeFile) add(r Result) error {
	if b == nil {
		return nil
	}
	return b.write(r)
}

func (b *resumeFile) write(v any) error {
	line, err := json.Marshal(v)
	if err == nil {
		_, err = b.f.Write(append(line, '\n'))
	}
	return errs.Wrap(err, "record results", b.f.Name())
}

// sync makes the file safe from a loss of power, and before it what was printed: what it
// says is done is not done again.
func (b *resumeFile) sync(printed ...io.Writer) error {
	for _, w := range printed {
		if f, ok := w.(interface{ Sync() error }); ok {
			if err := f.Sync(); err != nil && !errors.Is(err, unix.EINVAL) { // a terminal or a pipe
				return errs.Wrap(err, "store command output", "")
			}
		}
	}
	return errs.Wrap(b.f.Sync(), "record results", b.f.Name())
}

func (b *resumeFile) close() { b.f.Close() }
