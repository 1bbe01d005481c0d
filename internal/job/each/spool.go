package each

import (
	"encoding/json"
	"io"
	"os"
	"unicode/utf8"

	"golang.org/x/sys/unix"
)

// spoolMemory bounds what tasks have written and is not yet printed, in bytes of memory;
// beyond it a file takes it.
const spoolMemory = 16 << 20

// spool keeps what tasks write until it is printed.
type spool struct {
	used int      // bytes in memory
	f    *os.File // without a name; nil until it is needed
	end  int64
	left int // pieces in it
}

// output is what one task wrote, in order.
type output []piece

type piece struct {
	fd   uint8
	data []byte // nil: in the file
	at   int64
	n    int64
}

func (s *spool) add(o *output, fd uint8, b []byte) error {
	last := len(*o) - 1
	if s.used+len(b) <= spoolMemory {
		s.used += len(b)
		if last >= 0 && (*o)[last].fd == fd && (*o)[last].data != nil {
			(*o)[last].data = append((*o)[last].data, b...)
			return nil
		}
		*o = append(*o, piece{fd: fd, data: b})
		return nil
	}
	if s.f == nil {
		f, err := os.CreateTemp("", "unum-each-")
		if err != nil {
			return err
		}
		os.Remove(f.Name())
		s.f = f
	}
	if _, err := s.f.WriteAt(b, s.end); err != nil {
		return err
	}
	if last >= 0 && (*o)[last].fd == fd && (*o)[last].data == nil && (*o)[last].at+(*o)[last].n == s.end {
		(*o)[last].n += int64(len(b))
	} else {
		*o = append(*o, piece{fd: fd, at: s.end, n: int64(len(b))})
		s.left++
	}
	s.end += int64(len(b))
	return nil
}

// drop forgets what a task wrote.
func (s *spool) drop(o *output) {
	for _, p := range *o {
		if p.data != nil {
			s.used -= len(p.data)
			continue
		}
		if s.left--; s.left == 0 {
			s.f.Truncate(0) // if not, it only stays larger than it need be
			s.end = 0
		} else {
			unix.Fallocate(int(s.f.Fd()), unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, p.at, p.n)
		}
	}
	*o = nil
}

// print writes what a task wrote, and forgets it.
func (s *spool) print(out, errOut io.Writer, o *output) error {
	defer s.drop(o)
	for _, p := range *o {
		w := out
		if p.fd == 2 {
			w = errOut
		}
		var err error
		if p.data != nil {
			_, err = w.Write(p.data)
		} else {
			_, err = io.Copy(w, io.NewSectionReader(s.f, p.at, p.n))
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// json writes a result with what its task wrote as one line.
func (s *spool) json(out io.Writer, r Result, o *output) error {
	var b [2]collector
	if err := s.print(&b[0], &b[1], o); err != nil {
		return err
	}
	r.Stdout, r.Stdout64 = text(b[0])
	r.Stderr, r.Stderr64 = text(b[1])
	return json.NewEncoder(out).Encode(r)
}

type collector []byte

func (c *collector) Write(b []byte) (int, error) {
	*c = append(*c, b...)
	return len(b), nil
}

// text returns b as JSON can have it: as a string, or, if that would change it, as bytes.
func text(b []byte) (*string, []byte) {
	if !utf8.Valid(b) {
		return nil, b
	}
	s := string(b)
	return &s, nil
}
