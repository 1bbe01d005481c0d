package txclient

import (
	"fmt"
	"os"
	"syscall"

	"github.com/unum-os/unum/internal/base/printable"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/job/jobapi"
)

// The exit codes of unum tx, besides those of package jobapi.
const (
	codeDisagreed = 121 // no majority of the nodes had the same result
	CodeUnknown   = 122 // the transaction may have committed
	codeConflict  = 123 // nothing has changed, and another attempt may succeed
)

// The outcomes.
const (
	Committed = "committed"
	Aborted   = "aborted" // by the command's failure, or a signal
	Conflict  = "conflict"
	Disagreed = "disagreed"
	Failed    = "failed"
	Unknown   = "unknown"
	DryRun    = "dry-run"
)

// Result is the outcome of an attempt. It is also the output of unum tx --json.
type Result struct {
	ID       string    `json:"id,omitempty"`
	Outcome  string    `json:"outcome"`
	Code     int       `json:"exit_code"`
	Attempts uint32    `json:"attempts,omitempty"`
	Path     string    `json:"path,omitempty"`
	Reason   string    `json:"reason,omitempty"`
	Warning  string    `json:"warning,omitempty"`
	Changes  []Change  `json:"changes,omitzero"`
	Lost     []uint64  `json:"lost,omitempty"`  // of all attempts
	Nodes    []*Report `json:"nodes,omitempty"` // of the last attempt with --agree

	Signal     syscall.Signal `json:"-"` // that aborted the transaction
	Unanswered bool           `json:"-"` // the daemon has not said where the files are kept
	inputRead  bool
}

// Change is a change that a dry run has discarded.
type Change struct {
	Kind string `json:"kind"`
	Path string `json:"path"`
	From string `json:"from,omitempty"`
}

func (r *Result) fail(reason string) {
	r.Outcome, r.Code, r.Reason, r.Changes = Failed, jobapi.CodeFailed, reason, nil
}

func (r *Result) interrupt(s os.Signal) {
	r.Signal = s.(syscall.Signal)
	r.Outcome, r.Code, r.Reason = Aborted, jobapi.CodeSignal+int(r.Signal), "signal: "+s.String()
}

// conclude sets the outcome from the daemon's answer to the last step.
func (r *Result) conclude(resp *api.TransactionResponse, step api.TransactionRequest_Step) {
	r.Path, r.Reason, r.Warning, r.inputRead, r.Signal = string(resp.Path), resp.Reason, resp.Warning, resp.InputRead, 0
	switch resp.Outcome {
	case api.TransactionResponse_COMMITTED:
		r.Outcome, r.Code = Committed, 0
	case api.TransactionResponse_CONFLICT:
		r.Outcome, r.Code = Conflict, codeConflict
	case api.TransactionResponse_FAILED:
		r.fail(resp.Reason)
	case api.TransactionResponse_ABORTED:
		if r.Outcome = DryRun; step != api.TransactionRequest_DRY_RUN {
			r.Outcome, r.Reason = Aborted, fmt.Sprintf("the command exited with code %d", r.Code)
		}
	default:
		r.Outcome, r.Code = Unknown, CodeUnknown
	}
}

// DescribeConflict returns the path and the reason of a conflict, for people.
func (r *Result) DescribeConflict() string {
	return printable.String(fmt.Sprintf("conflict on %s: %s", r.Path, r.Reason))
}
