// Package txcmd parses the flags of unum tx, and prints its outcome. Package job/txclient runs the transaction.
package txcmd

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"syscall"

	"github.com/spf13/cobra"

	"github.com/unum-os/unum/internal/cli/cmdenv"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/job/frontend"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/txclient"
)

// options are the flags.
type options struct {
	txclient.Options
	json   bool
	status string
}

// check refuses flags that contradict each other.
func (o *options) check(agreeGiven bool) error {
	switch {
	case agreeGiven && (o.Agree < 2 || o.Agree > txclient.MaxRuns):
		return fmt.Errorf("--agree %d: want a number of nodes from 2 to %d", o.Agree, txclient.MaxRuns)
	case len(o.On) > 0 && !agreeGiven:
		return errors.New("--on needs --agree; otherwise the command runs on this node")
	case len(o.On) > o.Agree:
		return fmt.Errorf("--on names %d nodes, but --agree only %d", len(o.On), o.Agree)
	case slices.Contains(o.On, ""):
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

The files of a transaction that does not commit are kept until you drop them: see unum lost.
If the node lacks the space to keep them, the transaction fails, unless you give --accept-loss.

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
				if o.Stdout, o.Notef, o.Retrying = os.Stdout, say, o.printRetry; o.json {
					o.Stdout = os.Stderr
				}
				r := txclient.Run(cmd.Context(), c.Transactions, &o.Options, args)
				if err := o.printResult(r); err != nil && r.Outcome == txclient.DryRun { // otherwise the exit code must tell the outcome
					return err
				}
				if r.Signal == syscall.SIGINT || r.Signal == syscall.SIGQUIT {
					frontend.Raise(r.Signal, false)
				}
				return cmdenv.Exit(r.Code)
			})
		}}
	f := cmd.Flags()
	f.SetInterspersed(false)
	f.Uint32Var(&o.Retries, "retry", 0, "after a conflict, run the command again, up to `N` times")
	f.BoolVar(&o.DryRun, "dry-run", false, "run the command, list its changes to /unum, and discard them")
	f.BoolVar(&o.WriteOutside, "write-outside", false, "let a dry run or --agree really change and delete files outside /unum")
	f.BoolVar(&o.AcceptLoss, "accept-loss", false, "continue even if an abort would lose the files that the command writes")
	f.IntVar(&o.Agree, "agree", 0, "run the command on `N` nodes, and commit the result of a majority")
	f.StringSliceVar(&o.On, "on", nil, "with --agree, include these `NODES`")
	f.BoolVar(&o.json, "json", false, "print the outcome as JSON; the command's output goes to stderr")
	f.StringVar(&o.status, "status", "", "run nothing, and tell whether the transaction `ID` has committed")
	return cmd
}

// showStatus prints the outcome of an earlier transaction, and returns the exit code.
func (o *options) showStatus(ctx context.Context, c api.TransactionsClient) (int, error) {
	resp, err := c.Status(ctx, &api.TransactionStatusRequest{Id: api.Text(o.status)})
	if err != nil {
		return jobapi.CodeFailed, err
	}
	r := txclient.Result{ID: o.status, Outcome: txclient.Unknown, Code: txclient.CodeUnknown, Reason: resp.Reason}
	switch resp.Outcome {
	case api.TransactionResponse_COMMITTED:
		r.Outcome, r.Code = txclient.Committed, 0
	case api.TransactionResponse_ABORTED:
		r.Outcome, r.Code = txclient.Aborted, 1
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
