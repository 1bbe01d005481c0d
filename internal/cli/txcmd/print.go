package txcmd

import (
	"bufio"
	"fmt"
	"os"
	"os/signal"
	"slices"
	"strings"
	"syscall"

	"github.com/unum-os/unum/internal/base/printable"
	"github.com/unum-os/unum/internal/cli/cmdenv"
	"github.com/unum-os/unum/internal/job/txclient"
)

// isOutput reports whether standard output or standard error goes to the file.
func isOutput(path string) bool {
	file, err := os.Stat(path)
	return err == nil && slices.ContainsFunc([]*os.File{os.Stdout, os.Stderr}, func(f *os.File) bool {
		output, err := f.Stat()
		return err == nil && os.SameFile(file, output)
	})
}

func say(format string, args ...any) { fmt.Fprintf(os.Stderr, "unum: tx: "+format+"\n", args...) }

func printWarnings(r *txclient.Result) {
	if r.Warning != "" {
		say("%s", printable.String(r.Warning))
	}
	for _, n := range r.Nodes {
		printReport(n)
	}
}

// mentionLost also speaks after a commit, because an earlier attempt may have consumed files that the last did not find.
func mentionLost(r *txclient.Result) {
	switch {
	case r.Unanswered:
		say("look for the files that the command wrote with: unum lost list")
	case len(r.Lost) == 1 && r.Attempts == 1:
		say("the files that the command wrote are kept: unum lost restore %d --to DIR", r.Lost[0])
	case len(r.Lost) > 0:
		say("the files of the aborted attempts are kept: unum lost restore ID --to DIR, with the IDs %v", r.Lost)
	}
}

func (o *options) printRetry(r *txclient.Result) {
	printWarnings(r)
	say("%s; retry %d of %d", r.DescribeConflict(), r.Attempts, o.Retries)
}

func (o *options) printResult(r *txclient.Result) error {
	if r.Outcome != txclient.DryRun {
		signal.Ignore(syscall.SIGPIPE) // a missing reader must not change the exit code
	}
	if o.json {
		return cmdenv.JSON(os.Stdout, r)
	}
	if printWarnings(r); !o.Isolates() {
		mentionLost(r)
	}
	switch r.Outcome {
	case txclient.Conflict:
		remedy := fmt.Sprintf("unum tx --retry %d -- COMMAND", max(5, 2*uint64(o.Retries)))
		if isOutput(r.Path) {
			remedy = "unum tx -- sh -c 'COMMAND >FILE', because your shell's redirection is outside the transaction"
		}
		say("nothing in /unum was changed: %s\ntry: %s", r.DescribeConflict(), remedy)
	case txclient.Aborted, txclient.Failed, txclient.Disagreed:
		say("nothing in /unum was changed: %s", r.Reason)
	case txclient.Unknown:
		say("it is unknown whether the transaction has committed: %s\ntry: unum tx --status %s", r.Reason, r.ID)
	case txclient.DryRun:
		if len(r.Changes) == 0 {
			say("the command changes nothing in /unum")
		}
		w := bufio.NewWriter(os.Stdout)
		for _, c := range r.Changes {
			if c.From != "" {
				c.Path = c.From + " -> " + c.Path
			}
			fmt.Fprintf(w, "%-8s %s\n", c.Kind, printable.String(c.Path))
		}
		return w.Flush()
	}
	return nil
}

// printReport names a node that has not agreed, or that keeps files.
func printReport(n *txclient.Report) {
	switch n.Result {
	case txclient.Differed:
		list := n.Differences
		if n.Omitted > 0 {
			list = append(list[:len(list):len(list)], fmt.Sprintf("%d more paths", n.Omitted))
		}
		for i, what := range list {
			if i == 0 {
				say("%s differs from %s in:", n.Node, strings.Join(n.From, ", "))
			}
			say("    %s", printable.String(what))
		}
	case txclient.Conflict, txclient.Failed, txclient.Unfinished:
		say("%s has no result: %s", n.Node, printable.String(n.Reason))
	}
	if n.Lost != 0 {
		say("%s keeps the files that the command wrote there: unum run --on %[1]s unum lost restore %d --to DIR", n.Node, n.Lost)
	}
}
