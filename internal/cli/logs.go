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

	"github.com/unum-os/unum/internal/cli/cmdenv"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/control/socket"
	"github.com/unum-os/unum/internal/job/jobapi"
)

func logsCommand() *cobra.Command {
	var follow bool
	cmd := &cobra.Command{Use: "logs ID", Short: "Print the output of a detached or submitted job", Args: cobra.ExactArgs(1),
		Long: `Print the output of a detached or submitted job. If a submitted job writes to a file instead, the
command names the file. With --follow, it waits for a queued job to start.

For an array, it prints the output of the tasks in the order of their indexes, each after a line
such as "==> 12_3 <==". 12_3 is the task with index 3 of array 12, and 12_[4-9] names several.`,
		Example: "  unum logs 41\n  unum logs -f 41\n  unum logs 12_3",
		RunE: func(cmd *cobra.Command, args []string) error {
			return cmdenv.Exit(runLogs(cmd.Context(), socket.Path(), os.Stdout, os.Stderr, follow, args[0]))
		}}
	cmd.Flags().BoolVarP(&follow, "follow", "f", false, "keep printing until the job ends")
	return cmd
}

// runLogs is `unum logs [-f] JOB`: the job's stdout to out and its stderr to errOut;
// with follow until it ends. When ctx ends it returns 125 without a word: the
// caller knows which signal it was.
func runLogs(ctx context.Context, sock string, out, errOut io.Writer, follow bool, job string) int {
	if follow {
		defer watchOutages(ctx, sock, errOut, "logs", job).stop()
	}
	return printOutput(ctx, sock, out, errOut, "logs", follow, job)
}

// printOutput prints what a job has written, for a verb.
func printOutput(ctx context.Context, sock string, out, errOut io.Writer, verb string, follow bool, job string) int {
	ref, err := parseQueueRef(job)
	if err != nil {
		return fail(errOut, verb, err)
	}
	p := &logPrinter{sock: sock, out: out, errOut: errOut, verb: verb, follow: follow}
	if follow {
		var stop context.CancelFunc
		ctx, stop = whileRead(ctx, out)
		defer stop()
	}
	switch err := p.print(ctx, ref); {
	case err == nil:
		return p.code
	case context.Cause(ctx) == syscall.EPIPE:
		return jobapi.CodeSignal + int(syscall.SIGPIPE)
	case ctx.Err() != nil:
		return jobapi.CodeFailed
	default:
		return fail(errOut, verb, err)
	}
}

// logPrinter prints the output of jobs.
type logPrinter struct {
	sock        string
	out, errOut io.Writer
	verb        string
	follow      bool
	midLine     bool // out does not end with a newline
	code        int  // not 0 once the output of a task is missing
}

// ask calls f with a connection to the daemon. A follower outlasts a restart of the daemon.
func (p *logPrinter) ask(ctx context.Context, f func(c *api.Client) error) error {
	if p.follow {
		return persist(ctx, p.sock, f)
	}
	return api.Connect(ctx, p.sock, f)
}

func (p *logPrinter) note(format string, args ...any) {
	fmt.Fprintf(p.errOut, "unum: %s: %s\n", p.verb, fmt.Sprintf(format, args...))
}

// log prints the log of one job.
func (p *logPrinter) log(ctx context.Context, job uint64) error {
	has := &api.LogsRequest{Job: job, Follow: p.follow}
	return p.ask(ctx, func(c *api.Client) error {
		pieces, err := c.Jobs.Logs(ctx, has)
		if err != nil {
			return err
		}
		for {
			piece, err := pieces.Recv()
			if err == io.EOF {
				return nil
			}
			if err != nil {
				return err
			}
			if piece.Incarnation != has.Incarnation {
				has.Incarnation, has.Stdout, has.Stderr = piece.Incarnation, 0, 0
			}
			w, n := p.out, &has.Stdout
			switch piece.Fd {
			case 0:
				p.note("%s", piece.Data)
				has.Stdout, has.Stderr = piece.Stdout, piece.Stderr
				continue
			case 2:
				w, n = p.errOut, &has.Stderr
			}
			if _, err := w.Write(piece.Data); err != nil {
				return err
			}
			if *n += uint64(len(piece.Data)); piece.Fd == 1 && len(piece.Data) > 0 {
				p.midLine = piece.Data[len(piece.Data)-1] != '\n'
			}
		}
	})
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
