package procfs

import (
	"context"
	"io"
	"sync"

	"github.com/unum-os/unum/internal/base/errs"
)

// output reads what comes in a stream as if it were a file. Who reads on from where he
// was gets the same stream; who goes back has it begin anew.
type output struct {
	from func(ctx context.Context, out func(fd int, data []byte) error) error

	mu   sync.Mutex // guards what follows, held while somebody reads
	r    *io.PipeReader
	stop context.CancelFunc
	at   uint64
	over bool // the stream has ended there
}

func newOutput(from func(ctx context.Context, out func(int, []byte) error) error) *output {
	return &output{from: from}
}

// begin starts the stream. The caller holds o.mu.
func (o *output) begin() {
	var ctx context.Context
	ctx, o.stop = context.WithCancel(context.Background())
	r, w := io.Pipe()
	o.r, o.at, o.over = r, 0, false
	go func() {
		w.CloseWithError(o.from(ctx, func(fd int, data []byte) error {
			if fd == 0 { // a sentence about it
				return nil
			}
			_, err := w.Write(data)
			return err
		}))
	}()
}

// end stops the stream. The caller holds o.mu.
func (o *output) end() {
	if o.r != nil {
		o.stop()
		o.r.Close()
		o.r = nil
	}
}

func (o *output) close() {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.end()
}

// read fills buf from off on; with less at the end of what there is.
func (o *output) read(ctx context.Context, off uint64, buf []byte) (int, error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.r == nil || off < o.at {
		o.end()
		o.begin()
	}
	if o.over {
		return 0, nil
	}
	r := o.r
	defer context.AfterFunc(ctx, func() { r.Close() })()
	skipped, err := io.CopyN(io.Discard, r, int64(off-o.at))
	n := 0
	if err == nil {
		n, err = io.ReadFull(r, buf)
	}
	o.at += uint64(skipped) + uint64(n)
	switch {
	case err == nil:
		return n, nil
	case err == io.EOF, err == io.ErrUnexpectedEOF:
		o.over = true
		return n, nil
	}
	o.end()
	if ctx.Err() != nil {
		err = errs.Interrupted.Err()
	}
	return 0, down(err)
}
