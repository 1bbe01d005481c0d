// Package txcmd implements the subcommand tx. It holds a transaction through the control API, and runs the command
// with a child process, unum run, which handles terminals and streams.
package txcmd

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/backoff"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/cli/cmdenv"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/job/frontend"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/sys/signals"
)

const (
	// The random pause before a retry is at most firstPause at first, and that bound doubles up to longestPause.
	firstPause   = 100 * time.Millisecond
	longestPause = 3 * time.Second
	// abortLimit is how long an interrupted transaction waits to learn where its files are kept.
	abortLimit = 5 * time.Second
)

type options struct {
	retries      uint32
	dryRun, json bool
	writeOutside bool
	status       string
	agree        int
	on           []string
}

func (o *options) isolates() bool { return (o.dryRun || o.agree > 0) && !o.writeOutside }

// check refuses flags that contradict each other.
func (o *options) check(agreeGiven bool) error {
	switch {
	case agreeGiven && (o.agree < 2 || o.agree > maxRuns):
		return fmt.Errorf("--agree %d: want a number of nodes from 2 to %d", o.agree, maxRuns)
	case len(o.on) > 0 && !agreeGiven:
		return errors.New("--on needs --agree; otherwise the command runs on this node")
	case len(o.on) > o.agree:
		return fmt.Errorf("--on names %d nodes, but --agree only %d", len(o.on), o.agree)
	case slices.Contains(o.on, ""):
		return errors.New("--on has an empty name")
	}
	return nil
}

// Command returns the subcommand.
func Command() *cobra.Command {
	var o options
	cmd := &cobra.Command{Use: "tx [flags] [--] COMMAND [ARG...]", Short: "Run a command whose changes to /unum are all or nothing",
		Long: `Run a command on this node with a private, consistent view of /unum. If it exits with 0, all
its changes there become visible and durable at once. Otherwise none does. If something that
it read or wrote has changed meanwhile, that is a conflict, and nothing changes either.

Files outside /unum are not part of the transaction, nor are those that your shell opens for
a redirection: write unum tx -- sh -c 'COMMAND >FILE'. A dry run discards the command's
changes to this node's other files too.

The files of a transaction that does not commit are kept for up to a week: see unum lost.

With --agree N, the command runs on N different nodes. One result is committed and printed if
more than half of them produce the same files, output and exit code, and the other nodes are
named. Outside /unum, each node reads its own files, and changes are discarded.

Exit code: 0 if committed; 123 after a conflict; 122 if the outcome is unknown (see --status);
121 if no majority agreed; 125 if Unum refused or failed; otherwise the command's own.`,
		Example: `  unum tx -- sed -i s/alpha/beta/ /unum/www/*.conf
  unum tx --dry-run -- rsync -a --delete build/ /unum/www/
  unum tx --agree 3 -- make -s -C /unum/src
  unum tx --retry 5 -- sh -c 'cd /unum; echo $(($(cat count) + 1)) >count'`,
		Args: func(cmd *cobra.Command, args []string) error {
			if cmd.Flags().Changed("status") {
				return cobra.NoArgs(cmd, args)
			}
			return cobra.MinimumNArgs(1)(cmd, args)
		},
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := o.check(cmd.Flags().Changed("agree")); err != nil {
				return err
			}
			return cmdenv.Connect(cmd.Context(), func(c *api.Client) error {
				if len(args) == 0 {
					code, err := o.showStatus(cmd.Context(), c.Transactions)
					if err != nil {
						return err
					}
					return cmdenv.Exit(code)
				}
				r := o.run(cmd.Context(), c.Transactions, args)
				if err := r.print(&o); err != nil && r.Outcome == dryRun { // otherwise the exit code must tell the outcome
					return err
				}
				if r.signal == syscall.SIGINT || r.signal == syscall.SIGQUIT {
					frontend.Raise(r.signal, false)
				}
				return cmdenv.Exit(r.Code)
			})
		}}
	f := cmd.Flags()
	f.SetInterspersed(false)
	f.Uint32Var(&o.retries, "retry", 0, "after a conflict, run the command again, up to `N` times")
	f.BoolVar(&o.dryRun, "dry-run", false, "run the command, list its changes to /unum, and discard them")
	f.BoolVar(&o.writeOutside, "write-outside", false, "let a dry run or --agree really change and delete files outside /unum")
	f.IntVar(&o.agree, "agree", 0, "run the command on `N` nodes, and commit the result of a majority")
	f.StringSliceVar(&o.on, "on", nil, "with --agree, include these `NODES`")
	f.BoolVar(&o.json, "json", false, "print the outcome as JSON; the command's output goes to stderr")
	f.StringVar(&o.status, "status", "", "run nothing, and tell whether the transaction `ID` has committed")
	return cmd
}

// run makes attempts until one ends without a conflict.
func (o *options) run(ctx context.Context, c api.TransactionsClient, command []string) *result {
	ctx, sigs := signals.Take(ctx, syscall.SIGQUIT, syscall.SIGUSR1, syscall.SIGUSR2)
	offset, unseekable := unix.Seek(0, 0, io.SeekCurrent)
	_, noTerminal := unix.IoctlGetTermios(0, unix.TCGETS)
	var in *input
	if o.agree > 0 {
		in = newInput(os.Stdin)
	}
	pause := backoff.New(firstPause, longestPause)
	var lost []uint64
	for n := uint32(1); ; n++ {
		a := attempt{options: o, signals: sigs, result: result{Attempts: n, Lost: lost}}
		r := &a.result
		if o.agree > 0 {
			(&agreement{options: o, result: r, input: in}).run(ctx, c, sigs, command)
		} else {
			a.run(ctx, c, command)
		}
		if r.Outcome != conflict || n > o.retries {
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
		r.warn()
		say("%s; retry %d of %d", r.conflict(), n, o.retries)
		select {
		case <-time.After(rand.N(pause.Next())):
		case s := <-sigs:
			r.interrupt(s)
			return r
		}
	}
}

// attempt is one transaction.
type attempt struct {
	*options
	result
	signals <-chan os.Signal
	stream  api.Transactions_RunClient
	cancel  context.CancelFunc // ends the stream
}

func (a *attempt) run(ctx context.Context, c api.TransactionsClient, command []string) {
	ctx, a.cancel = context.WithCancel(ctx)
	defer a.cancel()
	var resp *api.TransactionResponse
	var err error
	if a.stream, err = c.Run(ctx); err == nil {
		resp, err = a.step(api.TransactionRequest_BEGIN)
	}
	if err == nil && a.isolates() && !resp.Isolated {
		err = errs.E(errs.NotSupported, "", "", "the daemon is too old to protect the files outside /unum from a dry run").WithRemedy("restart the daemon, or add --write-outside")
	}
	if err == nil && a.signal == 0 {
		if a.ID = resp.Id; resp.Warning != "" {
			say("%s", resp.Warning)
		}
		if err = a.execute(command); a.signal != 0 {
			defer time.AfterFunc(abortLimit, a.cancel).Stop()
			resp, _ = a.step(api.TransactionRequest_ABORT) // the end of the stream aborts too
			a.Warning = resp.GetWarning()
		}
	}
	if a.signal != 0 {
		return
	}
	if err != nil {
		a.fail(err.Error())
		return
	}
	step := api.TransactionRequest_COMMIT
	if a.Code != 0 {
		step = api.TransactionRequest_ABORT
	} else if a.dryRun {
		step, a.Changes = api.TransactionRequest_DRY_RUN, []change{}
	}
	resp, err = a.step(step)
	switch {
	case err == nil:
		a.conclude(resp, step)
	case step == api.TransactionRequest_COMMIT:
		a.conclude(&api.TransactionResponse{Outcome: api.TransactionResponse_UNKNOWN, Reason: errs.Line(err)}, step)
	case a.signal == 0:
		a.fail(errs.Line(err))
	}
}

// step sends a request and returns its last response. A signal cancels it.
func (a *attempt) step(step api.TransactionRequest_Step) (resp *api.TransactionResponse, err error) {
	done := make(chan struct{})
	go func() {
		defer close(done)
		_ = a.stream.Send(&api.TransactionRequest{Step: step, DryRun: a.dryRun, Isolate: a.isolates()}) // Recv reports why
		for {
			if resp, err = a.stream.Recv(); len(resp.GetChanges()) == 0 {
				return
			}
			for _, c := range resp.Changes {
				a.Changes = append(a.Changes, change{c.Kind, string(c.Path), string(c.From)})
			}
		}
	}()
	select {
	case <-done:
	case s := <-a.signals:
		a.cancel()
		<-done
		a.interrupt(s)
	}
	if id := resp.GetLost(); id != 0 {
		a.Lost = append(a.Lost, id)
	}
	a.unanswered = err != nil && a.ID != ""
	return resp, err
}

// execute runs the command and sets the exit code. A terminating signal aborts even if the command then succeeds.
func (a *attempt) execute(command []string) error {
	files := []*os.File{os.Stdin, os.Stdout, os.Stderr}
	if a.json {
		files[1] = os.Stderr
	}
	args := append([]string{"unum", "run", "--transaction", a.ID, "--env", "UNUM_TX=" + a.ID, "--"}, command...)
	child, err := os.StartProcess(frontend.Program, args, &os.ProcAttr{Files: files})
	if err != nil {
		return err
	}
	var state *os.ProcessState
	done := make(chan struct{})
	go func() {
		defer close(done)
		state, err = child.Wait()
	}()
	for running := true; running || len(a.signals) > 0; {
		select {
		case s := <-a.signals:
			if s != syscall.SIGUSR1 && s != syscall.SIGUSR2 {
				a.interrupt(s)
			}
			_ = child.Signal(s) // it may have exited
		case <-done:
			running = false
		}
	}
	if err != nil || a.signal != 0 {
		return err
	}
	if ws := state.Sys().(syscall.WaitStatus); ws.Signaled() {
		a.interrupt(ws.Signal())
	} else {
		a.Code = ws.ExitStatus()
	}
	return nil
}

// showStatus prints the outcome of an earlier transaction, and returns the exit code.
func (o *options) showStatus(ctx context.Context, c api.TransactionsClient) (int, error) {
	resp, err := c.Status(ctx, &api.TransactionStatusRequest{Id: api.Text(o.status)})
	if err != nil {
		return jobapi.CodeFailed, err
	}
	r := result{ID: o.status, Outcome: unknown, Code: codeUnknown, Reason: resp.Reason}
	switch resp.Outcome {
	case api.TransactionResponse_COMMITTED:
		r.Outcome, r.Code = committed, 0
	case api.TransactionResponse_ABORTED:
		r.Outcome, r.Code = aborted, 1
	}
	if o.json {
		return r.Code, cmdenv.JSON(os.Stdout, r)
	}
	if r.Reason != "" {
		say("%s", r.Reason)
	}
	_, err = fmt.Println(r.Outcome)
	return r.Code, err
}
