package txclient

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"io"
	"math"
	"os"
	"strings"
	"syscall"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/job/frontend"
	"github.com/unum-os/unum/internal/job/jobapi"
)

// maxReason is how many bytes from the end of stderr can explain a failed run.
const maxReason = 1 << 10

// errEnded says that a run's transaction has ended, as run.last explains.
var errEnded = errors.New("the transaction has ended")

// run is the command and its transaction on one node. One goroutine at a time uses it.
type run struct {
	Report
	id        string
	stream    api.Transactions_RunClient
	responses chan *api.TransactionResponse // closed when the call has ended
	broken    error                         // why; set before that
	last      *api.TransactionResponse      // the one with the outcome

	child  *os.Process
	output [2]*os.File
	vote   *vote // nil: the run has no result
}

// begin opens a transaction, which lasts until ctx ends. Only wait ends the request early.
func begin(ctx, wait context.Context, c api.TransactionsClient, req *api.TransactionRequest, notef func(string, ...any)) (*run, error) {
	stream, err := c.Run(ctx)
	if err != nil {
		return nil, err
	}
	r := &run{stream: stream, responses: make(chan *api.TransactionResponse)}
	go func() {
		defer close(r.responses)
		for r.broken == nil {
			var resp *api.TransactionResponse
			if resp, r.broken = stream.Recv(); r.broken == nil {
				select {
				case r.responses <- resp:
				case <-ctx.Done():
				}
			}
		}
	}()
	_ = stream.Send(req) // Recv reports why
	resp, err := r.next(wait)
	if err != nil {
		return nil, err
	}
	if r.id, r.Node = resp.Id, resp.Node; resp.Warning != "" {
		notef("%s: %s", r.Node, resp.Warning)
	}
	return r, nil
}

// recordResponse records a value from r.responses, and fails if the transaction or its call has ended.
func (r *run) recordResponse(resp *api.TransactionResponse) error {
	switch {
	case r.last != nil:
		return errEnded
	case resp == nil:
		return r.broken
	case resp.Outcome != api.TransactionResponse_NONE:
		r.last, r.Lost = resp, resp.Lost
		return errEnded
	}
	return nil
}

func (r *run) next(ctx context.Context) (*api.TransactionResponse, error) {
	select {
	case resp := <-r.responses:
		return resp, r.recordResponse(resp)
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
}

// ask takes a step and returns its first response.
func (r *run) ask(ctx context.Context, step api.TransactionRequest_Step) (*api.TransactionResponse, error) {
	if ctx.Err() != nil {
		return nil, context.Cause(ctx)
	}
	_ = r.stream.Send(&api.TransactionRequest{Step: step}) // Recv reports why
	return r.next(ctx)
}

// isOpen reports whether the transaction still waits for a step, as far as this node knows.
func (r *run) isOpen() bool {
	select {
	case resp := <-r.responses:
		return r.recordResponse(resp) == nil
	default:
		return r.last == nil
	}
}

// fail withdraws the run's vote.
func (r *run) fail(err error) {
	r.vote, r.Result, r.Reason = nil, Failed, errs.Line(err)
	switch {
	case errors.Is(err, errOvertaken), errors.Is(err, errHopeless):
		r.Result = Unfinished
	case r.last.GetOutcome() == api.TransactionResponse_CONFLICT:
		r.Result, r.Reason = Conflict, (&Result{Path: string(r.last.Path), Reason: r.last.Reason}).DescribeConflict()
	case r.last.GetReason() != "":
		r.Reason, _, _ = strings.Cut(r.last.Reason, "\n")
	}
}

// start starts the command. It has no patience, whose notices would become a part of its output.
func (r *run) start(in *input, command []string) (err error) {
	for i := range r.output {
		if r.output[i], err = tempFile(); err != nil {
			return err
		}
	}
	theirs, ours, err := os.Pipe()
	if err != nil {
		return err
	}
	defer theirs.Close()
	go in.feed(ours)
	args := append([]string{"unum", "run", "--transaction", r.id, "--on", r.Node, "--patience", "0s", "--env", "UNUM_TX=" + r.id, "--"}, command...)
	r.child, err = os.StartProcess(frontend.Program, args, &os.ProcAttr{Files: []*os.File{theirs, r.output[0], r.output[1]}})
	return err
}

// wait returns the command's exit code. It kills the command if ctx or the transaction ends first.
func (r *run) wait(ctx context.Context) (code int, err error) {
	var state *os.ProcessState
	var lost error
	done := make(chan struct{})
	go func() {
		defer close(done)
		state, lost = r.child.Wait()
	}()
	select {
	case <-done:
	case resp := <-r.responses:
		err = cmp.Or(r.recordResponse(resp), errEnded)
	case <-ctx.Done():
		err = context.Cause(ctx)
	}
	if err != nil {
		_ = r.child.Kill() // it may have exited
	}
	if <-done; err != nil || lost != nil {
		return 0, cmp.Or(err, lost)
	}
	if status := state.Sys().(syscall.WaitStatus); status.Signaled() {
		return jobapi.CodeSignal + int(status.Signal()), nil
	}
	return state.ExitCode(), nil
}

// finish waits for the command, and returns its result.
func (r *run) finish(ctx context.Context) (_ *vote, err error) {
	var v vote
	if v.code, err = r.wait(ctx); err != nil {
		return nil, err
	} else if v.code == jobapi.CodeFailed {
		_ = r.end(ctx, api.TransactionRequest_ABORT, nil) // the transaction may know a better reason
		return nil, errors.New(cmp.Or(r.lastWords(), "the command exited with code 125"))
	}
	for i := range r.output {
		if i == 1 && v.code != 0 { // messages such as "command not found" name the node
			break
		}
		h := sha256.New()
		if err := r.copyOutput(ctx, h, i); err != nil {
			return nil, err
		}
		h.Sum(v.output[i][:0])
	}
	if v.code != 0 {
		return &v, nil
	}
	resp, err := r.ask(ctx, api.TransactionRequest_DIGEST)
	v.files = string(resp.GetDigest())
	return &v, err
}

// copyOutput writes the command's stdout (0) or stderr (1) to w.
func (r *run) copyOutput(ctx context.Context, w io.Writer, i int) error {
	done := make(chan error, 1)
	go func() { // ends when the file is closed, unless w blocks
		_, err := io.Copy(w, io.NewSectionReader(r.output[i], 0, math.MaxInt64))
		done <- err
	}()
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// lastWords returns the last line of the command's stderr that is not a remedy.
func (r *run) lastWords() (line string) {
	info, err := r.output[1].Stat()
	if err != nil {
		return ""
	}
	buf := make([]byte, maxReason)
	n, _ := r.output[1].ReadAt(buf, max(0, info.Size()-maxReason))
	for next := range strings.Lines(string(buf[:n])) {
		if next = strings.TrimSpace(next); next != "" && !strings.HasPrefix(next, "try: ") {
			line = strings.TrimPrefix(next, "unum: run: ")
		}
	}
	return line
}

// end takes a last step, and returns nil when r.last has the outcome. listed, which may be nil, gets a dry run's changes.
func (r *run) end(ctx context.Context, step api.TransactionRequest_Step, listed func(*api.TransactionChange)) error {
	if r.last != nil {
		return nil
	}
	resp, err := r.ask(ctx, step)
	for ; err == nil; resp, err = r.next(ctx) {
		for i := 0; listed != nil && i < len(resp.Changes); i++ {
			listed(resp.Changes[i])
		}
	}
	if r.last != nil {
		return nil
	}
	return err
}

func (r *run) close() {
	for _, f := range r.output {
		if f != nil {
			f.Close()
		}
	}
}

// listing reads the answer to LIST.
type listing struct {
	run  *run
	page []*api.TransactionChange // empty at the end
	err  error
}

func (r *run) list(ctx context.Context) *listing {
	resp, err := r.ask(ctx, api.TransactionRequest_LIST)
	return &listing{r, resp.GetChanges(), err}
}

func (l *listing) advance(ctx context.Context) {
	if l.page = l.page[1:]; len(l.page) == 0 {
		var resp *api.TransactionResponse
		resp, l.err = l.run.next(ctx)
		l.page = resp.GetChanges()
	}
}

// compareFiles adds the paths in which r differs from another run to its report. It holds one page of each at a time.
func (r *run) compareFiles(ctx context.Context, from *run) {
	a, b, named := r.list(ctx), from.list(ctx), 0
	for len(a.page)+len(b.page) > 0 {
		order := len(b.page) - len(a.page) // the list that remains comes first
		if len(a.page) > 0 && len(b.page) > 0 {
			order = bytes.Compare(a.page[0].Path, b.page[0].Path)
		}
		first := a
		if order > 0 {
			first = b
		}
		switch {
		case a.err != nil || b.err != nil, order == 0 && bytes.Equal(a.page[0].Digest, b.page[0].Digest):
		case named < maxDifferences:
			r.Differences, named = append(r.Differences, string(first.page[0].Path)), named+1
		default:
			r.Omitted++
		}
		if first.advance(ctx); order == 0 {
			b.advance(ctx)
		}
	}
	if err := cmp.Or(a.err, b.err); err != nil {
		r.Differences = append(r.Differences, "files that could not be listed: "+errs.Line(err))
	}
}
