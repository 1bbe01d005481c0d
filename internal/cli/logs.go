package cli

import (
	"context"
	"fmt"
	"io"
	"os"
	"syscall"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/control/socket"
	"github.com/unum-os/unum/internal/job/jobapi"
)

func logsCommand() *cobra.Command {
	var follow bool
	cmd := &cobra.Command{Use: "logs ID", Short: "Print the output of a detached job", Example: "  unum logs 41\n  unum logs -f 41", Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			return exit(runLogs(cmd.Context(), socket.Path(), os.Stdout, os.Stderr, follow, args[0]))
		}}
	cmd.Flags().BoolVarP(&follow, "follow", "f", false, "keep printing until the job ends")
	return cmd
}

// runLogs is `unum logs [-f] JOB`: the job's stdout to out and its stderr to errOut;
// with follow until it ends. When ctx ends it returns 125 without a word: the
// caller knows which signal it was.
func runLogs(ctx context.Context, sock string, out, errOut io.Writer, follow bool, job string) int {
	return printOutput(ctx, sock, out, errOut, "logs", follow, job)
}

// printOutput prints what a job has written, for a verb.
func printOutput(ctx context.Context, sock string, out, errOut io.Writer, verb string, follow bool, job string) int {
	id, err := parseJob(job)
	if err != nil {
		return fail(errOut, verb, err)
	}
	ask := withDaemon
	if follow {
		ask = persist
		var stop context.CancelFunc
		ctx, stop = whileRead(ctx, out)
		defer stop()
	}
	has := &api.LogsRequest{Job: uint64(id), Follow: follow}
	err = ask(ctx, sock, func(c *api.Client) error {
		pieces, err := c.Jobs.Logs(ctx, has)
		if err != nil {
			return err
		}
		for {
			p, err := pieces.Recv()
			if err == io.EOF {
				return nil
			}
			if err != nil {
				return err
			}
			if p.Incarnation != has.Incarnation {
				has.Incarnation, has.Stdout, has.Stderr = p.Incarnation, 0, 0
			}
			w, n := out, &has.Stdout
			switch p.Fd {
			case 0:
				fmt.Fprintf(errOut, "unum: %s: %s\n", verb, p.Data)
				has.Stdout, has.Stderr = p.Stdout, p.Stderr
				continue
			case 2:
				w, n = errOut, &has.Stderr
			}
			if _, err := w.Write(p.Data); err != nil {
				return err
			}
			*n += uint64(len(p.Data))
		}
	})
	switch {
	case err == nil:
		return 0
	case context.Cause(ctx) == syscall.EPIPE:
		return jobapi.CodeSignal + int(syscall.SIGPIPE)
	case ctx.Err() != nil:
		return jobapi.CodeFailed
	}
	return fail(errOut, verb, err)
}

// readerLook is how long it is waited for the end of a reader at a time.
const readerLook = 500 * time.Millisecond

// whileRead returns a context that ends, by EPIPE, when out is a pipe and its reader has gone: a job may never
// print again.
func whileRead(ctx context.Context, out io.Writer) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancelCause(ctx)
	if f, is := out.(*os.File); is {
		fds := []unix.PollFd{{Fd: int32(f.Fd())}}
		go func() {
			for ctx.Err() == nil && fds[0].Revents == 0 {
				unix.Poll(fds, int(readerLook.Milliseconds()))
			}
			if fds[0].Revents&unix.POLLERR != 0 {
				cancel(syscall.EPIPE)
			}
		}()
	}
	return ctx, func() { cancel(nil) }
}
