package frontend

import (
	"bytes"
	"io"
)

// atomicWrite is how many bytes a pipe takes in one piece, whoever else writes to it: PIPE_BUF.
const atomicWrite = 4 << 10

// lines writes a command's output so that others who write to the same file tear none of its lines, as far as
// the kernel would have seen to that here. It is a ringbuf.PartWriter.
type lines struct {
	w     io.Writer
	pipe  bool   // w keeps only small writes whole
	begun []byte // of a line whose rest is on its way
}

// WritePart keeps back the last line of p, if that is not complete.
func (l *lines) WritePart(p []byte) (int, error) {
	end := bytes.LastIndexByte(p, '\n') + 1
	rest := p[end:]
	if end == 0 && len(l.begun)+len(p) < atomicWrite {
		l.begun = append(l.begun, p...)
		return len(p), nil
	}
	if end == 0 || len(rest) >= atomicWrite {
		return l.Write(p)
	}
	if n, err := l.Write(p[:end]); err != nil {
		return n, err
	}
	l.begun = append(l.begun, rest...)
	return len(p), nil
}

// Write writes what was kept back, and all of p.
func (l *lines) Write(p []byte) (done int, err error) {
	if len(l.begun) > 0 {
		done = fits(p, atomicWrite-len(l.begun))
		_, err = l.w.Write(append(l.begun, p[:done]...))
		l.begun = l.begun[:0]
	}
	split := l.pipe && bytes.IndexByte(p[:min(len(p), atomicWrite)], 0) < 0 // what is no text has no lines
	for done < len(p) && err == nil {
		n := len(p) - done
		if split {
			n = fits(p[done:], atomicWrite)
		}
		n, err = l.w.Write(p[done : done+n])
		done += n
	}
	return done, err
}

// fits returns how much of p is whole lines of room bytes at most. Of a longer line it is all.
func fits(p []byte, room int) int {
	if len(p) <= room {
		return len(p)
	}
	if end := bytes.LastIndexByte(p[:room], '\n'); end >= 0 {
		return end + 1
	}
	if end := bytes.IndexByte(p, '\n'); end >= 0 {
		return end + 1
	}
	return len(p)
}
