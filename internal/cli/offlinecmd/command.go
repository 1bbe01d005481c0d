// Package offlinecmd implements the subcommands keep, conflicts and offline of a client node. They ask the daemon's
// service Offline, and change files only through the mount, with the caller's rights.
package offlinecmd

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/term"
	"google.golang.org/grpc"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/printable"
	"github.com/unum-os/unum/internal/base/units"
	"github.com/unum-os/unum/internal/cli/cmdenv"
	"github.com/unum-os/unum/internal/control/api"
)

const (
	// answerLimit bounds the question for the volumes' state, which needs no network.
	answerLimit = 15 * time.Second
	// progressEvery is the pause between two updates of a progress line.
	progressEvery = 500 * time.Millisecond
)

// Commands returns the subcommands.
func Commands() []*cobra.Command {
	return []*cobra.Command{keepCommand(), offlineCommand(), conflictsCommand()}
}

// invocation is one run of a subcommand.
type invocation struct {
	ctx         context.Context
	daemon      api.OfflineClient
	state       *api.OfflineVolumesResponse // at the start
	mount       string                      // without symbolic links
	out, errOut io.Writer
	json        bool
	code        int // the exit code, unless there is an error
}

// run connects a subcommand to the daemon.
func run(f func(in *invocation, args []string) error) func(*cobra.Command, []string) error {
	return cmdenv.Run(func(cmd *cobra.Command, c *api.Client, args []string) error {
		in := &invocation{ctx: cmd.Context(), daemon: c.Offline, out: cmd.OutOrStdout(), errOut: cmd.ErrOrStderr()}
		in.json, _ = cmd.Flags().GetBool("json") // only listings have it
		var err error
		if in.state, err = volumes(in.ctx, c.Offline); err != nil {
			return err
		}
		if in.mount, err = filepath.EvalSymlinks(string(in.state.Mount)); err != nil {
			in.mount = string(in.state.Mount) // an export must work even if the mount does not
		}
		if err := f(in, args); err != nil {
			return printableError{err}
		}
		return cmdenv.Exit(in.code)
	})
}

func volumes(ctx context.Context, daemon api.OfflineClient) (*api.OfflineVolumesResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, answerLimit)
	defer cancel()
	return daemon.Volumes(ctx, &api.OfflineRequest{})
}

// listing adds the flag --json.
func listing(cmd *cobra.Command) *cobra.Command {
	cmd.Flags().Bool("json", false, "as JSON")
	return cmd
}

// printableError keeps file names in a message from controlling the terminal.
type printableError struct{ error }

func (e printableError) Error() string { return printableText(e.error.Error()) }
func (e printableError) Unwrap() error { return e.error }

// printableText is printable.String for text with lines and tabs.
func printableText(text string) string {
	lines := strings.Split(text, "\n")
	for i, line := range lines {
		cells := strings.Split(strings.TrimSuffix(line, "\r"), "\t")
		for j := range cells {
			cells[j] = printable.String(cells[j])
		}
		lines[i] = strings.Join(cells, "\t")
	}
	return strings.Join(lines, "\n")
}

// printf is fmt.Fprintf with printable arguments.
func printf(w io.Writer, format string, args ...any) {
	for i, arg := range args {
		if s, ok := arg.(string); ok {
			args[i] = printable.String(s)
		}
	}
	fmt.Fprintf(w, format, args...)
}

func (in *invocation) warn(format string, args ...any) {
	printf(in.errOut, "unum: "+format+"\n", args...)
}

// incomplete warns, and makes the exit code 1.
func (in *invocation) incomplete(format string, args ...any) {
	in.warn(format, args...)
	in.code = 1
}

func count(n int64, noun string) string {
	if n != 1 {
		noun += "s"
	}
	return fmt.Sprint(n, " ", noun)
}

func size(bytes int64) string { return units.Bytes(uint64(bytes)) }

// collect reads a stream to its end.
func collect[M any](stream grpc.ServerStreamingClient[M], err error) (all []*M, _ error) {
	for err == nil {
		var m *M
		if m, err = stream.Recv(); err == nil {
			all = append(all, m)
		}
	}
	if errors.Is(err, io.EOF) {
		return all, nil
	}
	return nil, err
}

func isTerminal(w io.Writer) bool {
	f, ok := w.(*os.File)
	return ok && term.IsTerminal(int(f.Fd()))
}

// progress keeps a line on the terminal up to date until stop is called.
func (in *invocation) progress(line func(context.Context) (string, error)) (stop func()) {
	const clearLine = "\r\x1b[K"
	if !isTerminal(in.errOut) {
		return func() {}
	}
	ctx, cancel := context.WithCancel(in.ctx)
	var wg sync.WaitGroup
	wg.Go(func() {
		for clock.Sleep(ctx, progressEvery) {
			if text, err := line(ctx); err == nil { // the main call reports failures
				fmt.Fprint(in.errOut, clearLine, text)
			}
		}
		fmt.Fprint(in.errOut, clearLine)
	})
	return func() { cancel(); wg.Wait() }
}
