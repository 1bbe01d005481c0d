package txcmd

import (
	"bufio"
	"fmt"
	"os"
	"os/signal"
	"slices"
	"syscall"

	"github.com/unum-os/unum/internal/base/printable"
	"github.com/unum-os/unum/internal/cli/cmdenv"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/job/jobapi"
)

const (
	codeDisagreed = 121 // exit code: no majority of the nodes had the same result
	codeUnknown   = 122 // exit code: the transaction may have committed
	codeConflict  = 123 // exit code: nothing has changed, and another attempt may succeed
)

// The outcomes.
const (
	committed = "committed"
	aborted   = "aborted" // by the command's failure, or a signal
	conflict  = "conflict"
	disagreed = "disagreed"
	failed    = "failed"
	unknown   = "unknown"
	dryRun    = "dry-run"
)

// result is the output of --json.
type result struct {
	ID       string    `json:"id,omitempty"`
	Outcome  string    `json:"outcome"`
	Code     int       `json:"exit_code"`
	Attempts uint32    `json:"attempts,omitempty"`
	Path     string    `json:"path,omitempty"`
	Reason   string    `json:"reason,omitempty"`
	Warning  string    `json:"warning,omitempty"`
	Changes  []change  `json:"changes,omitzero"`
	Lost     []uint64  `json:"lost,omitempty"`  // of all attempts
	Nodes    []*report `json:"nodes,omitempty"` // of the last attempt with --agree

	signal     syscall.Signal // that aborted the transaction
	inputRead  bool
	unanswered bool // the daemon has not said where the files are kept
}

type change struct {
	Kind string `json:"kind"`
	Path string `json:"path"`
	From string `json:"from,omitempty"`
}

func (r *result) fail(reason string) {
	r.Outcome, r.Code, r.Reason, r.Changes = failed, jobapi.CodeFailed, reason, nil
}

func (r *result) interrupt(s os.Signal) {
	r.signal = s.(syscall.Signal)
	r.Outcome, r.Code, r.Reason = aborted, jobapi.CodeSignal+int(r.signal), "signal: "+s.String()
}

// conclude takes the daemon's answer to the last step.
func (r *result) conclude(resp *api.TransactionResponse, step api.TransactionRequest_Step) {
	r.Path, r.Reason, r.Warning, r.inputRead, r.signal = string(resp.Path), resp.Reason, resp.Warning, resp.InputRead, 0
	switch resp.Outcome {
	case api.TransactionResponse_COMMITTED:
		r.Outcome, r.Code = committed, 0
	case api.TransactionResponse_CONFLICT:
		r.Outcome, r.Code = conflict, codeConflict
	case api.TransactionResponse_FAILED:
		r.fail(resp.Reason)
	case api.TransactionResponse_ABORTED:
		if r.Outcome = dryRun; step != api.TransactionRequest_DRY_RUN {
			r.Outcome, r.Reason = aborted, fmt.Sprintf("the command exited with code %d", r.Code)
		}
	default:
		r.Outcome, r.Code = unknown, codeUnknown
	}
}

func (r *result) conflict() string {
	return printable.String(fmt.Sprintf("conflict on %s: %s", r.Path, r.Reason))
}

// isOutput reports whether standard output or standard error goes to the file.
func isOutput(path string) bool {
	file, err := os.Stat(path)
	return err == nil && slices.ContainsFunc([]*os.File{os.Stdout, os.Stderr}, func(f *os.File) bool {
		output, err := f.Stat()
		return err == nil && os.SameFile(file, output)
	})
}

func say(format string, args ...any) { fmt.Fprintf(os.Stderr, "unum: tx: "+format+"\n", args...) }

func (r *result) warn() {
	if r.Warning != "" {
		say("%s", printable.String(r.Warning))
	}
	for _, n := range r.Nodes {
		n.print()
	}
}

// mentionLost also speaks after a commit, because an earlier attempt may have consumed files that the last did not find.
func (r *result) mentionLost() {
	switch {
	case r.unanswered:
		say("look for the files that the command wrote with: unum lost list")
	case len(r.Lost) == 1 && r.Attempts == 1:
		say("the files that the command wrote are kept for at least a day: unum lost restore %d --to DIR", r.Lost[0])
	case len(r.Lost) > 0:
		say("the files of the aborted attempts are kept for at least a day: unum lost restore ID --to DIR, with the IDs %v", r.Lost)
	}
}

func (r *result) print(o *options) error {
	if r.Outcome != dryRun {
		signal.Ignore(syscall.SIGPIPE) // a missing reader must not change the exit code
	}
	if o.json {
		return cmdenv.JSON(os.Stdout, r)
	}
	if r.warn(); !o.isolates() {
		r.mentionLost()
	}
	switch r.Outcome {
	case conflict:
		remedy := fmt.Sprintf("unum tx --retry %d -- COMMAND", max(5, 2*uint64(o.retries)))
		if isOutput(r.Path) {
			remedy = "unum tx -- sh -c 'COMMAND >FILE', because your shell's redirection is outside the transaction"
		}
		say("nothing in /unum was changed: %s\ntry: %s", r.conflict(), remedy)
	case aborted, failed, disagreed:
		say("nothing in /unum was changed: %s", r.Reason)
	case unknown:
		say("it is unknown whether the transaction has committed: %s\ntry: unum tx --status %s", r.Reason, r.ID)
	case dryRun:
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
