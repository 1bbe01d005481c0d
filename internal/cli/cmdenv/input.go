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
	if secret { // a token; any other value is kept as it is
		in = textfile.NewReader(in)
	}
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
	type result struct {
		b   []byte
		err error
	}
	got := make(chan result, 1)
	go func() { // a signal does not interrupt it
		b, err := read()
		got <- result{b, err}
	}()
	select {
	case r := <-got:
		if r.err == io.EOF {
			r.err = nil
		}
		return r.b, errs.Wrap(r.err, "read the "+what, "standard input")
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
}
