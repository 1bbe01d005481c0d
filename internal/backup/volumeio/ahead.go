package volumeio

import (
	"context"
	"io"
)

// backupRead is how many bytes of a backup are read ahead at a time, and backupAhead how many
// such pieces.
const (
	backupRead  = 1 << 20
	backupAhead = 4
)

// ahead reads a backup while what came before is being written; the end of ctx ends it.
type ahead struct {
	ctx    context.Context
	pieces chan []byte // closed at the end, when err is set
	rest   []byte
	err    error
}

func readAhead(ctx context.Context, r io.Reader) *ahead {
	a := &ahead{ctx: ctx, pieces: make(chan []byte, backupAhead)}
	go func() {
		defer close(a.pieces)
		for a.err == nil {
			b := make([]byte, backupRead)
			var n int
			n, a.err = r.Read(b)
			select {
			case a.pieces <- b[:n]:
			case <-ctx.Done():
				a.err = context.Cause(ctx)
			}
		}
	}()
	return a
}

func (a *ahead) Read(b []byte) (int, error) {
	for len(a.rest) == 0 {
		select {
		case p, more := <-a.pieces:
			if !more {
				return 0, a.err
			}
			a.rest = p
		case <-a.ctx.Done():
			return 0, context.Cause(a.ctx)
		}
	}
	n := copy(b, a.rest)
	a.rest = a.rest[n:]
	return n, nil
}
