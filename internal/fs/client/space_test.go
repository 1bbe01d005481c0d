package client

import (
	"context"
	"testing"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// An allocation that cannot fit fails without a collection. One that might fit does not wait for as long as other
// programs keep removing files.
func TestNoSpaceComesPromptly(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	reclaims := 0
	c := w.client(1)
	ino, fh := w.file(c, "f")
	c.cfg.Space = func() uint64 { return Reserve + 1<<20 }
	c.cfg.Used = func() uint64 { return 1 << 30 }
	c.cfg.Reclaim = func(context.Context, uint64, bool) uint64 {
		reclaims++
		c.writer.removed.Store(int64(clock.Now()))
		return c.cfg.Space()
	}
	if err := c.Fallocate(w.ctx, who, ino, fh, 0, 1<<40, 0); !errs.Has(err, errs.NoSpace) || reclaims != 0 {
		t.Errorf("1 TiB: %v after %d collections", err, reclaims)
	}
	c.writer.removed.Store(int64(clock.Now()))
	const most = 12 // rounds are a tenth of removedWithin apart
	if err := c.Fallocate(w.ctx, who, ino, fh, 0, 1<<30, 0); !errs.Has(err, errs.NoSpace) || reclaims == 0 || reclaims > most {
		t.Errorf("1 GiB: %v after %d collections", err, reclaims)
	}
}

// forecaster answers for a leader whether compaction is about to free space. Each question takes one of its answers, of
// which an error is lost on the way.
type forecaster struct {
	port
	answers chan any
}

func (f forecaster) Call(ctx context.Context, to ids.Node, method string, req any, data []byte, resp any) ([]byte, error) {
	data, err := f.port.Call(ctx, to, method, req, data, resp)
	if r, ok := resp.(*server.StatReply); ok && err == nil {
		switch answer := (<-f.answers).(type) {
		case bool:
			r.Compacting = answer
		case error:
			err = answer
		}
	}
	return data, err
}

// A write on full disks waits while the leader expects space, also through a question that fails.
func TestWriteWaitsForCompaction(t *testing.T) {
	t.Parallel()
	for name, tc := range map[string]struct {
		answers []any
		fits    bool // space comes after the last answer
	}{
		"no compaction":     {[]any{false}, false},
		"compaction ends":   {[]any{true, false}, false},
		"space comes":       {[]any{true, true}, true},
		"an answer is lost": {[]any{true, errs.IO.Err()}, true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w := newWorld(t)
			leader := forecaster{port{w.hub, 1}, make(chan any, len(tc.answers))}
			for _, a := range tc.answers {
				leader.answers <- a
			}
			close(leader.answers)
			c := w.clientAt(leader, 1)
			ino, fh := w.file(c, "f")
			c.cfg.Space = func() uint64 { return Reserve }
			c.cfg.Reclaim = func(context.Context, uint64, bool) uint64 {
				if tc.fits && len(leader.answers) == 0 {
					return Reserve + 1<<20
				}
				return Reserve
			}
			_, err := c.Write(w.ctx, who, ino, fh, 0, []byte("x"), vfs.WriteInfo{})
			if (err == nil) != tc.fits || err != nil && !errs.Has(err, errs.NoSpace) || len(leader.answers) > 0 {
				t.Errorf("%v, with %d answers unasked", err, len(leader.answers))
			}
			if err == nil {
				c.Replied(vfs.OpWrite, ino)
			}
		})
	}
}
