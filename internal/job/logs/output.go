package logs

import (
	"bytes"
	"io"
)

// maxChunk bounds Chunk.Data, in bytes.
const maxChunk = 64 << 10

// Chunk is a part of a job's output.
type Chunk struct {
	Stream int   // an index of Streams
	Gone   int64 // this many bytes before Data are no longer kept
	Time   int64 // when its lines began, in Unix nanoseconds; 0: unknown
	Data   []byte
}

// Output reads both streams of a job.
type Output [2]cursor

type cursor struct {
	data      *Reader
	times     *timeReader // may be nil
	buf, rest []byte
	gone, end int64
	time      int64 // of rest
	timed     int   // how much of rest has that time
}

// NewOutput begins at an offset of each stream. Without times, all of stdout precedes stderr.
func NewOutput(dir string, from [2]int64, times bool) *Output {
	o := new(Output)
	for i, name := range Streams {
		o[i] = cursor{data: NewReader(dir, name, from[i]), buf: make([]byte, maxChunk)}
		if times {
			o[i].times = newTimeReader(dir, name, from[i])
		}
	}
	return o
}

// Close releases the files.
func (o *Output) Close() {
	for _, c := range o {
		if c.data.Close(); c.times != nil {
			c.times.Close()
		}
	}
}

// Copy passes on what has been written since the last call, in order of time and without interrupting a line. What
// arrives meanwhile is left for the next call, because a job may write faster. Data is valid until emit returns.
func (o *Output) Copy(emit func(Chunk) error) (err error) {
	for i := range o {
		if o[i].end, err = o[i].data.End(); err != nil {
			return err
		}
	}
	var chunk Chunk
	for midLine := false; ; {
		for i := range o {
			if err := o[i].fill(); err != nil {
				return err
			}
		}
		switch c := &o[chunk.Stream]; {
		case midLine && !c.empty():
			chunk = c.take(chunk.Stream, chunk.Time, 1)
		case !o[0].empty() && (o[1].empty() || o[0].time <= o[1].time):
			chunk = o[0].take(0, o[0].time, o[0].timed)
		case !o[1].empty():
			chunk = o[1].take(1, o[1].time, o[1].timed)
		default:
			return nil
		}
		midLine = chunk.Time != 0 && !bytes.HasSuffix(chunk.Data, []byte("\n"))
		if err := emit(chunk); err != nil {
			return err
		}
	}
}

func (c *cursor) empty() bool { return len(c.rest) == 0 && c.gone == 0 }

func (c *cursor) fill() error {
	if c.empty() && c.data.At() < c.end {
		n, gone, err := c.data.Read(c.buf[:min(c.end-c.data.At(), maxChunk)])
		if err != nil && err != io.EOF {
			return err
		}
		c.rest, c.gone = c.buf[:n], gone
	}
	if c.timed == 0 && len(c.rest) > 0 {
		from, until := c.data.At()-int64(len(c.rest)), c.data.At()
		if c.times != nil {
			c.time, until = c.times.span(from, until)
		}
		c.timed = int(until - from)
	}
	return nil
}

// take removes n bytes from c.rest, and the remainder of their last line.
func (c *cursor) take(stream int, time int64, n int) Chunk {
	if i := bytes.IndexByte(c.rest[max(n-1, 0):], '\n'); i >= 0 {
		n += i
	} else {
		n = len(c.rest)
	}
	chunk := Chunk{stream, c.gone, time, c.rest[:n]}
	c.rest, c.gone, c.timed = c.rest[n:], 0, 0
	return chunk
}

// Tail returns the offset of a stream's last lines, or 0 if no more than those are kept.
func Tail(dir, name string, lines uint32) (int64, error) {
	r := NewReader(dir, name, 0)
	end, err := r.End()
	if err != nil || lines == 0 {
		return end, err
	}
	starts, err := r.pieces()
	buf := make([]byte, maxChunk)
	end-- // the last byte ends a line, whatever it is
	for i := len(starts) - 1; i >= 0; i-- {
		for end > starts[i] {
			from := max(starts[i], end-maxChunk)
			r := NewReader(dir, name, from)
			n, gone, err := r.Read(buf[:end-from])
			if r.Close(); gone > 0 || err == io.EOF {
				return 0, nil
			} else if err != nil {
				return 0, err
			}
			for n = bytes.LastIndexByte(buf[:n], '\n'); n >= 0; n = bytes.LastIndexByte(buf[:n], '\n') {
				if lines--; lines == 0 {
					return from + int64(n) + 1, nil
				}
			}
			end = from
		}
	}
	return 0, err
}
