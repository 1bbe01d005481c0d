// Package signals receives the process's signals and delivers each one once. The first signal cancels
// the process's context. A command that acts as a proxy for another can take the signals over and
// forward them, including those that arrived earlier.
package signals

import (
	"context"
	"errors"
	"os"
	"os/signal"
	"sync"
	"syscall"

	"github.com/unum-os/unum/internal/base/errs"
)

// Signal is in the cause of a context that a signal ended.
type Signal syscall.Signal

// Error returns the signal's words.
func (s Signal) Error() string { return syscall.Signal(s).String() }

// Ended returns the signal that ended ctx, and whether one did.
func Ended(ctx context.Context) (syscall.Signal, bool) {
	var s Signal
	hit := errors.As(context.Cause(ctx), &s)
	return syscall.Signal(s), hit
}

// ear hears signals, and knows who is to have them.
type ear struct {
	heard chan os.Signal

	mu    sync.Mutex
	got   map[os.Signal]bool
	first os.Signal // what ended the context; nil: none
	taker chan os.Signal
}

type earKey struct{}

// Context returns a context that the first INT, TERM or HUP ends; later ones change
// nothing, so that an impatient second Ctrl-C does not leave a mount behind. The cause
// has class errs.Interrupted and a Signal in it.
func Context(parent context.Context) context.Context {
	ctx, cancel := context.WithCancelCause(parent)
	e := &ear{heard: make(chan os.Signal, 64), got: map[os.Signal]bool{}}
	e.listen(syscall.SIGINT, syscall.SIGTERM, syscall.SIGHUP)
	go func() {
		for s := range e.heard {
			if taker := e.to(s); taker != nil {
				taker <- s
				continue
			}
			cancel(errs.E(errs.Interrupted, "", "", "%w", Signal(s.(syscall.Signal))))
		}
	}()
	return context.WithValue(ctx, earKey{}, e)
}

// listen hears sigs, but those that the caller ignores (nohup, a shell's &): they stay
// ignored.
func (e *ear) listen(sigs ...os.Signal) {
	for _, s := range sigs {
		if !signal.Ignored(s) {
			signal.Notify(e.heard, s)
		}
	}
}

// to returns who has taken the signals over; nil if nobody has: then s ends the context.
func (e *ear) to(s os.Signal) chan<- os.Signal {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.got[s] = true
	if e.taker == nil && e.first == nil {
		e.first = s
	}
	return e.taker
}

// Heard reports whether the process has got s, whoever was to have it, since Context made
// ctx.
func Heard(ctx context.Context, s os.Signal) bool {
	e := ctx.Value(earKey{}).(*ear)
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.got[s]
}

// Take returns the signals that the process gets, and has got since Context made ctx; of
// several that came before it is the first. More are heard from now on. The returned
// context is ctx, but signals do not end it, whether they came before or not. Only one
// may take them, once.
func Take(ctx context.Context, more ...os.Signal) (context.Context, <-chan os.Signal) {
	e := ctx.Value(earKey{}).(*ear)
	taker := make(chan os.Signal, 64)
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.first != nil {
		taker <- e.first
	}
	e.taker = taker
	e.listen(more...)
	return context.WithoutCancel(ctx), taker
}

// Retry repeats a system call that a signal has ended, as one may in /unum: the Go runtime sends itself some.
func Retry(call func() error) error {
	for {
		if err := call(); err != syscall.EINTR {
			return err
		}
	}
}
