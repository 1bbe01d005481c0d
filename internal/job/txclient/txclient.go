package txclient

import (
	"context"
	"io"
	"math/rand/v2"
	"os"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/backoff"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/sys/signals"
)

const (
	// The random pause before a retry is at most firstPause at first, and that bound doubles up to longestPause.
	firstPause   = 100 * time.Millisecond
	longestPause = 3 * time.Second
	// abortLimit is how long an interrupted transaction waits to learn where its files are kept.
	abortLimit = 5 * time.Second
)

// Options says how a command is run.
type Options struct {
	Retries      uint32   // further attempts after a conflict
	DryRun       bool     // list the changes, and discard them
	WriteOutside bool     // let a dry run or an agreement change files outside /unum
	AcceptLoss   bool     // continue if the node cannot keep the changes in case of an abort
	Agree        int      // the number of nodes that vote, up to MaxRuns; 0: run on this node alone
	On           []string // nodes that must be among those that vote

	Stdout   *os.File                         // for the command's standard output
	Notef    func(format string, args ...any) // tells the user a warning of a daemon
	Retrying func(*Result)                    // is told of a conflict before the next attempt
}

// Isolates reports whether the command's changes outside /unum are discarded.
func (o *Options) Isolates() bool { return (o.DryRun || o.Agree > 0) && !o.WriteOutside }

// Run runs a command in a transaction, and makes further attempts after a conflict. It takes over the process's
// signals, and the command gets the process's standard input and standard error.
func Run(ctx context.Context, c api.TransactionsClient, o *Options, command []string) *Result {
	ctx, sigs := signals.Take(ctx, syscall.SIGQUIT, syscall.SIGUSR1, syscall.SIGUSR2)
	offset, unseekable := unix.Seek(0, 0, io.SeekCurrent)
	_, noTerminal := unix.IoctlGetTermios(0, unix.TCGETS)
	var in *input
	if o.Agree > 0 {
		in = newInput(os.Stdin)
	}
	pause := backoff.New(firstPause, longestPause)
	var lost []uint64
	for n := uint32(1); ; n++ {
		a := attempt{Options: o, signals: sigs, Result: Result{Attempts: n, Lost: lost}}
		r := &a.Result
		if o.Agree > 0 {
			(&agreement{Options: o, Result: r, input: in}).run(ctx, c, sigs, command)
		} else {
			a.run(ctx, c, command)
		}
		if r.Outcome != Conflict || n > o.Retries {
			return r
		}
		rewound := in != nil || !r.inputRead || noTerminal == nil
		if rewound && unseekable == nil && in == nil {
			_, err := unix.Seek(0, offset, io.SeekStart)
			rewound = err == nil
		}
		if !rewound {
			r.Warning = strings.TrimPrefix(r.Warning+"; the command is not retried, because it has consumed its standard input; redirect that from a file", "; ")
			return r
		}
		lost = r.Lost
		o.Retrying(r)
		select {
		case <-time.After(rand.N(pause.Next())):
		case s := <-sigs:
			r.interrupt(s)
			return r
		}
	}
}
