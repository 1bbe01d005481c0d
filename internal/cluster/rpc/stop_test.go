package rpc

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
)

func TestNoHandlerOfALocalCallOutlivesRun(t *testing.T) {
	var calls, running atomic.Int32
	entered := make(chan struct{}, 2)
	e := newLAN(t).start(1, nil, func(e *Endpoint) {
		e.Handle("wait", func(ctx context.Context, _ ids.Node, _, _ []byte) (any, []byte, error) {
			calls.Add(1)
			running.Add(1)
			defer running.Add(-1)
			entered <- struct{}{}
			<-ctx.Done()
			return nil, nil, ctx.Err()
		})
	})
	call := func() error { _, err := e.Call(within(t, 30*time.Second), 1, "wait", nil, nil, nil); return err }
	first := make(chan error, 1)
	go func() { first <- call() }()
	<-entered
	e.stop()
	if running.Load() != 0 {
		t.Fatal("Run returned before the handler")
	}
	for _, err := range []error{<-first, call()} {
		if !errs.Has(err, errs.Unavailable) {
			t.Errorf("got %v, want an unavailable node", err)
		}
	}
	if calls.Load() != 1 {
		t.Error("a handler started after Run had returned")
	}
}
