package signals

import (
	"context"
	"errors"
	"os"
	"syscall"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
)

func send(t *testing.T, s syscall.Signal) {
	t.Helper()
	if err := syscall.Kill(os.Getpid(), s); err != nil {
		t.Fatal(err)
	}
}

func want(t *testing.T, c <-chan os.Signal, s os.Signal) {
	t.Helper()
	select {
	case got := <-c:
		if got != s {
			t.Errorf("%v arrived, want %v", got, s)
		}
	case <-time.After(10 * time.Second):
		t.Errorf("%v was lost", s)
	}
}

// TestTakenLate says that a signal which came before it was known who is to have it
// reaches him, once, and that the next ones do.
func TestTakenLate(t *testing.T) {
	ctx := Context(context.Background())
	if s, hit := Ended(ctx); hit {
		t.Fatalf("ended by %v before any signal", s)
	}
	send(t, syscall.SIGTERM)
	select {
	case <-ctx.Done():
	case <-time.After(10 * time.Second):
		t.Fatal("the signal did not end the context")
	}
	if s, hit := Ended(ctx); !hit || s != syscall.SIGTERM || !errs.Has(context.Cause(ctx), errs.Interrupted) || !errors.Is(context.Cause(ctx), Signal(s)) {
		t.Errorf("ended by %v (%v), want SIGTERM", context.Cause(ctx), hit)
	}
	on, sigs := Take(ctx, syscall.SIGUSR1)
	want(t, sigs, syscall.SIGTERM)
	send(t, syscall.SIGUSR1)
	want(t, sigs, syscall.SIGUSR1)
	send(t, syscall.SIGINT)
	want(t, sigs, syscall.SIGINT)
	if !Heard(on, syscall.SIGTERM) || !Heard(on, syscall.SIGINT) || Heard(on, syscall.SIGHUP) {
		t.Error("it does not know what it has heard")
	}
	if len(sigs) > 0 || on.Err() != nil {
		t.Errorf("%d more signals, and the context of the taker says %v", len(sigs), on.Err())
	}
}

// TestTakenMeanwhile sends a signal while another goroutine takes them: it arrives.
func TestTakenMeanwhile(t *testing.T) {
	for range 200 {
		ctx := Context(context.Background())
		go func() { _ = syscall.Kill(os.Getpid(), syscall.SIGINT) }()
		_, sigs := Take(ctx)
		want(t, sigs, syscall.SIGINT)
	}
}
