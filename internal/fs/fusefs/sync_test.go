package fusefs

import (
	"context"
	"log/slog"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/testenv"
)

func TestSyncWaitsForTheFlush(t *testing.T) {
	testenv.Declare(t, testenv.Quick, testenv.Files)
	testenv.Root(t, "for a loop device")
	const flushTakes = 100 * time.Millisecond
	var written, flushed atomic.Int32
	m := New(Config{Dir: t.TempDir(), Log: slog.New(slog.NewTextHandler(t.Output(), nil)), Sync: func(context.Context) error {
		pending := written.Load()
		time.Sleep(flushTakes)
		flushed.Store(pending)
		return nil
	}})
	var stop context.CancelFunc
	m.ctx, stop = context.WithCancel(t.Context())
	defer m.workers.Wait()
	defer stop()
	m.hearSync()
	for range 2 {
		want := written.Add(1)
		if unix.Sync(); flushed.Load() != want {
			t.Fatalf("sync number %d has returned before its flush", want)
		}
	}
}
