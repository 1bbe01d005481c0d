package each

import (
	"bufio"
	"bytes"
	"context"
	"fmt"
	"io"
	"iter"
	"sync/atomic"

	"golang.org/x/sync/semaphore"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/textfile"
)

const (
	// readAhead is how many lines are read before they are needed, so that their total is known early.
	readAhead = 16384
	// aheadBytes bounds the size of those lines together.
	aheadBytes = 64 << 20
	// MaxLine bounds a line of input, in bytes.
	MaxLine = 1 << 20
)

// input reads lines ahead and turns them into tasks.
type input struct {
	tasks chan *task          // nil once its end was taken
	ahead *semaphore.Weighted // the bytes in tasks
	total atomic.Uint64       // the number of lines read
	all   atomic.Bool         // no more lines follow
	err   error               // why reading failed; set before tasks is closed
}

func newInput() *input {
	return &input{tasks: make(chan *task, readAhead), ahead: semaphore.NewWeighted(aheadBytes)}
}

// read sends a task for each line of r, and then closes the channel.
func (in *input) read(ctx context.Context, r io.Reader, null bool) {
	defer close(in.tasks)
	defer in.all.Store(true)
	n := uint64(0)
	for line, err := range lines(r, null) {
		n++
		if err != nil {
			in.err = fmt.Errorf("line %d of the input: %w", n, err)
			return
		}
		if in.ahead.Acquire(ctx, int64(len(line))) != nil {
			return
		}
		in.total.Store(n)
		select {
		case in.tasks <- &task{n: n, line: line}:
		case <-ctx.Done():
			return
		}
	}
}

// taken must follow each receive from in.tasks. t is nil if the channel was closed.
func (in *input) taken(t *task) {
	if t == nil {
		in.tasks = nil
		return
	}
	in.ahead.Release(int64(len(t.line)))
}

// lines gives the lines of a list, and at last what kept it from reading on, if that was
// not the end. Those that end with a NUL were written by a program and are taken as they
// are. Others are as people save them: LF, CR LF and CR each end a line, and empty lines
// at the end are dropped.
func lines(r io.Reader, null bool) iter.Seq2[[]byte, error] {
	return func(yield func([]byte, error) bool) {
		if null {
			for line, err := range split(r, 0) {
				if !yield(bytes.TrimSuffix(line, []byte{0}), err) {
					return
				}
			}
			return
		}
		empty := 0
		for line, err := range split(&newlines{r: textfile.NewReader(r)}, '\n') {
			if err != nil {
				yield(nil, err)
				return
			}
			if line = bytes.TrimSuffix(line, []byte("\n")); len(line) == 0 {
				empty++
				continue
			}
			for ; empty > 0; empty-- {
				if !yield(nil, nil) {
					return
				}
			}
			if !yield(line, nil) {
				return
			}
		}
	}
}

// newlines turns CR LF and a lone CR into LF, without waiting for the byte after a CR. It refuses a NUL, which no
// argument can hold.
type newlines struct {
	r       io.Reader
	afterCR bool
}

func (n *newlines) Read(p []byte) (int, error) {
	got, err := n.r.Read(p)
	out := p[:0]
	for _, b := range p[:got] {
		switch {
		case b == 0:
			return len(out), errs.E(errs.Invalid, "", "", "it contains a NUL byte").
				WithRemedy("--null, if lines end with NUL as from find -print0; otherwise save the list as UTF-8")
		case b == '\r':
			out = append(out, '\n')
		case b != '\n' || !n.afterCR:
			out = append(out, b)
		}
		n.afterCR = b == '\r'
	}
	return len(out), err
}

// split gives what ends with end, and at last what has none or an error.
func split(r io.Reader, end byte) iter.Seq2[[]byte, error] {
	return func(yield func([]byte, error) bool) {
		in := bufio.NewReaderSize(r, 64<<10)
		for {
			line, err := readLine(in, end)
			switch {
			case err == nil:
				if !yield(line, nil) {
					return
				}
				continue
			case err != io.EOF:
				yield(nil, err)
			case len(line) > 0:
				yield(line, nil)
			}
			return
		}
	}
}

// readLine returns the next line with its end.
func readLine(in *bufio.Reader, end byte) ([]byte, error) {
	var line []byte
	for {
		part, err := in.ReadSlice(end)
		if line = append(line, part...); len(line) > MaxLine+1 {
			return nil, errs.E(errs.TooLarge, "", "", "it is longer than %d bytes", MaxLine)
		}
		if err != bufio.ErrBufferFull {
			return line, err
		}
	}
}
