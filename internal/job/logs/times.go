package logs

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"sort"
	"strconv"
	"time"
)

const (
	// markSize is the size of an encoded mark in bytes. It divides a page, so a reader never sees half of one.
	markSize = 32
	// markBatch is how many marks are read, or sent to a copy, at a time.
	markBatch = 1024
	// timesShare is the size of a stream divided by that of its marks, when both have reached their bounds.
	timesShare = 4
)

// mark says when the bytes from an offset on were written, in Unix nanoseconds.
type mark struct{ offset, time int64 }

// append encodes a mark as a line, so that no piece ends within it.
func (m mark) append(b []byte) []byte {
	return fmt.Appendf(b, "%014x %016x\n", m.offset, max(m.time, 0))
}

// parseMarks skips what is damaged.
func parseMarks(b []byte) (marks []mark) {
	for line := range bytes.Lines(b) {
		if len(line) < markSize || line[len(line)-1] != '\n' {
			continue
		}
		text := string(line[len(line)-markSize:])
		offset, err1 := strconv.ParseUint(text[:14], 16, 63)
		at, err2 := strconv.ParseUint(text[15:31], 16, 63)
		if err1 == nil && err2 == nil {
			marks = append(marks, mark{int64(offset), int64(at)})
		}
	}
	return marks
}

func timesOf(stream string) string { return stream + "-times" }

func (b Bound) forTimes() Bound { return Bound{Most: b.Most / timesShare, Spare: b.Spare} }

// Open is NewWriter for a program's output. With Bound.Times it also records the time of each write.
func Open(dir int, name string, b Bound) io.WriteCloser {
	if !b.Times {
		return NewWriter(dir, name, b)
	}
	return timedWriter{NewWriter(dir, name, b), NewWriter(dir, timesOf(name), b.forTimes())}
}

type timedWriter struct{ data, times *Writer }

func (w timedWriter) Close() error { return errors.Join(w.data.Close(), w.times.Close()) }

func (w timedWriter) Write(p []byte) (int, error) {
	w.times.Write(mark{w.data.at, time.Now().UnixNano()}.append(nil)) // first, so that a reader of p finds it
	return w.data.Write(p)
}

// timeReader follows the marks of a stream. Those that it cannot read only cost precision.
type timeReader struct {
	*Reader
	buf   []byte
	ahead []mark
	time  int64
}

// newTimeReader begins at most a batch before the mark for an offset.
func newTimeReader(dir, stream string, offset int64) *timeReader {
	const step = markBatch * markSize
	name, buf := timesOf(stream), make([]byte, step)
	end, _ := NewReader(dir, name, 0).End()
	batch := sort.Search(int(end/step), func(i int) bool {
		r := NewReader(dir, name, int64(i+1)*step)
		defer r.Close()
		n, _, _ := r.Read(buf[:markSize])
		marks := parseMarks(buf[:n])
		return len(marks) == 0 || marks[0].offset > offset
	})
	return &timeReader{Reader: NewReader(dir, name, int64(batch)*step), buf: buf}
}

// span returns the time of the byte at offset, or 0, and where that time ends, at most at limit. Offsets must not
// decrease between calls.
func (t *timeReader) span(offset, limit int64) (at, until int64) {
	for {
		for ; len(t.ahead) > 0; t.ahead = t.ahead[1:] {
			if t.ahead[0].offset > offset {
				return t.time, min(t.ahead[0].offset, limit)
			}
			t.time = t.ahead[0].time
		}
		n, _, err := t.Read(t.buf)
		if err != nil {
			return t.time, limit
		}
		t.ahead = parseMarks(t.buf[:n])
	}
}

// Times returns the encoded marks for a range of a stream. If there are many, they cover it only up to reach.
func Times(dir, stream string, from, to int64) (marks []byte, reach int64) {
	t := newTimeReader(dir, stream, from)
	defer t.Close()
	for from < to && len(marks) < markBatch*markSize {
		at, until := t.span(from, to)
		if at != 0 {
			marks = mark{from, at}.append(marks)
		}
		from = until
	}
	return marks, from
}

// ExtendTimes adds the result of Times to a copy of a stream.
func ExtendTimes(dir, stream string, b Bound, marks []byte) error {
	if len(marks) == 0 {
		return nil
	}
	return Extend(dir, timesOf(stream), b.forTimes(), 0, marks)
}
