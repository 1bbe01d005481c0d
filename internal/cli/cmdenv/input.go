package cmdenv

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"os"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/textfile"
)

// Input reads standard input to its end, or so many bytes of it. At a terminal it asks;
// a secret is one line there, and not shown. The end of ctx ends it.
func Input(ctx context.Context, what string, most int64, secret bool) ([]byte, error) {
	fd, in := int(os.Stdin.Fd()), io.LimitReader(os.Stdin, most)
	read := func() ([]byte, error) { return io.ReadAll(in) }
	if shown, err := unix.IoctlGetTermios(fd, unix.TCGETS); err == nil && secret {
		read = func() ([]byte, error) { return bufio.NewReader(in).ReadBytes('\n') }
		hidden := *shown
		hidden.Lflag &^= unix.ECHO
		if err := unix.IoctlSetTermios(fd, unix.TCSETS, &hidden); err != nil {
			return nil, errs.Wrap(err, "turn off terminal echo", "terminal")
		}
		defer fmt.Fprintln(os.Stderr)
		defer unix.IoctlSetTermios(fd, unix.TCSETS, shown)
		fmt.Fprintf(os.Stderr, "%s: ", what)
	} else if err == nil {
		fmt.Fprintf(os.Stderr, "%s (Ctrl-D ends it):\n", what)
	}
	b, err := Interruptibly(ctx, read)
	if ctx.Err() != nil {
		return nil, context.Cause(ctx)
	} else if err == io.EOF {
		err = nil
	}
	if secret { // a token; any other value is kept as it is
		b = textfile.Decode(b)
	}
	return b, errs.Wrap(err, "read the "+what, "standard input")
}

// Interruptibly abandons a read when ctx ends, because a signal does not interrupt it.
func Interruptibly[T any](ctx context.Context, read func() (T, error)) (none T, _ error) {
	var value T
	done := make(chan error, 1)
	go func() {
		v, err := read()
		value = v
		done <- err
	}()
	select {
	case err := <-done:
		return value, err
	case <-ctx.Done():
		return none, ctx.Err()
	}
}
