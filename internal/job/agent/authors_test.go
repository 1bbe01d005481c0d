package agent

import (
	"context"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/client/authors"
)

// noFiles is an Attribution whose jobs write nothing.
type noFiles struct{ *authors.Registry }

func (f noFiles) Authors() *authors.Registry                            { return f.Registry }
func (f noFiles) JobEnded(j authors.Job, unlist func()) *authors.Author { return f.End(j, unlist) }
func (noFiles) SecureJob(context.Context, clock.Instant) error          { return nil }
func (noFiles) HasUndoLog(ids.Job) bool                                 { return false }
func (noFiles) WritingUndoLog() bool                                    { return false }

// Remote volumes forget a writer only in a flush after its end. Until then, any fence abandons their pending changes.
func TestRecoveredJobEndsBeforeItsLastFlush(t *testing.T) {
	q := newQueuedTask(t, ": >up; until test -e go; do sleep 0.02; done")
	q.start()
	q.stop()
	var ended atomic.Bool
	q.configure = func(cfg *ManagerConfig) {
		cfg.Files = noFiles{authors.NewRegistry(nil, 0)}
		cfg.SecureRemote = func(_ context.Context, a *authors.Author, _ uint32, _ clock.Instant) error {
			ended.Store(a.Ended())
			return nil
		}
	}
	q.up()
	if err := os.WriteFile(filepath.Join(q.dir, "go"), nil, 0o644); err != nil {
		t.Fatal(err)
	}
	if r := q.end(); r.ExitCode() != 0 || !ended.Load() {
		t.Errorf("ended before the flush: %v; %+v", ended.Load(), r)
	}
}
