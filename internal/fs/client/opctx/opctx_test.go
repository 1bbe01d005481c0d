package opctx

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// Time in which the process was paused does not count.
func TestRunningTime(t *testing.T) {
	ctx, stop := Until(t.Context(), vfs.Request{}, func() bool { return true })
	defer stop()
	select {
	case <-ctx.Done():
	case <-time.After(20 * Tick):
		t.Fatal("it does not end")
	}
	if context.Cause(ctx) != context.DeadlineExceeded || !errs.Has(Err(ctx, "x"), errs.Timeout) {
		t.Errorf("it ended by %v", context.Cause(ctx))
	}
	ctx, stop = Bounded(t.Context())
	stop()
	if !errors.Is(context.Cause(ctx), context.Canceled) {
		t.Errorf("stopped, it ended by %v", context.Cause(ctx))
	}
	if p := ctx.(*operation); p.timer != nil {
		t.Error("it counts though it was stopped")
	}
	caller, gone := context.WithCancel(t.Context())
	limited, stop := Bounded(caller)
	defer stop()
	calm, stop := Uninterruptible(caller, vfs.Request{})
	defer stop()
	if limited.(*operation).timer != nil || calm.(*operation).timer != nil {
		t.Error("it counts before anybody waits")
	}
	child, stop := context.WithCancel(limited)
	defer stop()
	gone()
	if child.Err() == nil || calm.Err() != nil || calm.Value(callerKey{}) != caller {
		t.Errorf("the caller is gone: limited %v, steady %v", child.Err(), calm.Err())
	}
	if did, _ := Ran(time.Now().Add(-time.Hour)); did != 2*Tick {
		t.Errorf("an hour's pause counts as %v", did)
	}
}

func TestAbortable(t *testing.T) {
	caller, gone := context.WithCancel(t.Context())
	gone()
	for ctx, aborts := range map[context.Context]bool{caller: false, vfs.Abortable(caller): true} {
		op, stop := Uninterruptible(ctx, vfs.Request{InProcess: true})
		if (op.Err() != nil) != aborts {
			t.Errorf("abortable: %v, error: %v", aborts, op.Err())
		}
		stop()
	}
}
