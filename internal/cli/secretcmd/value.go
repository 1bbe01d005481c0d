package secretcmd

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/cli/cmdenv"
	"github.com/unum-os/unum/internal/service/secret"
)

// maxLine is the length in bytes at which a terminal silently cuts a line.
const maxLine = 4095

// ReadValue reads a file, or for "-" standard input. It reads one byte too many, so that the daemon refuses a long value.
func ReadValue(ctx context.Context, label, file string, stderr io.Writer) (_ []byte, err error) {
	in := os.Stdin
	if file != "-" {
		if in, err = os.Open(file); err != nil {
			return nil, err
		}
		defer in.Close()
	}
	read := func() ([]byte, error) { return io.ReadAll(io.LimitReader(in, secret.MaxValue+1)) }
	if mode, err := unix.IoctlGetTermios(int(in.Fd()), unix.TCGETS); err == nil {
		silent := *mode
		silent.Lflag = silent.Lflag&^unix.ECHO | unix.ECHONL
		if err := unix.IoctlSetTermios(int(in.Fd()), unix.TCSETS, &silent); err != nil {
			return nil, err
		}
		// This also discards the rest of a pasted key, which the shell would otherwise read.
		defer unix.IoctlSetTermios(int(in.Fd()), unix.TCSETSF, mode)
		read = func() ([]byte, error) { return prompt(bufio.NewReader(in), stderr, label) }
	}
	return cmdenv.Interruptibly(ctx, read)
}

func prompt(in *bufio.Reader, out io.Writer, label string) ([]byte, error) {
	var lines [2][]byte
	for i, question := range []string{label + ": ", "Again: "} {
		fmt.Fprint(out, question)
		line, err := in.ReadBytes('\n')
		if err != nil {
			return nil, fmt.Errorf("read the value: %w", err)
		}
		if lines[i] = line[:len(line)-1]; len(lines[i]) >= maxLine {
			return nil, errors.New("the value is too long for a terminal; use --file")
		}
	}
	if !bytes.Equal(lines[0], lines[1]) {
		return nil, errors.New("the two values differ; for a value of several lines, use --file")
	}
	return lines[0], nil
}
