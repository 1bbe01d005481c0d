package txclient

import (
	"context"
	"os"
	"syscall"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/job/frontend"
)

// attempt is one transaction on this node.
type attempt struct {
	*Options
	Result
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
	if err == nil && a.Signal == 0 {
		if a.ID = resp.Id; resp.Warning != "" {
			a.Notef("%s", resp.Warning)
		}
		if err = a.execute(command); a.Signal != 0 {
			defer time.AfterFunc(abortLimit, a.cancel).Stop()
			resp, _ = a.step(api.TransactionRequest_ABORT) // the end of the stream aborts too
			a.Warning = resp.GetWarning()
		}
	}
	if a.Signal != 0 {
		return
	}
	if err != nil {
		a.fail(err.Error())
		return
	}
	step := api.TransactionRequest_COMMIT
	if a.Code != 0 {
		step = api.TransactionRequest_ABORT
	} else if a.DryRun {
		step, a.Changes = api.TransactionRequest_DRY_RUN, []Change{}
	}
	resp, err = a.step(step)
	switch {
	case err == nil:
		a.conclude(resp, step)
	case step == api.TransactionRequest_COMMIT:
		a.conclude(&api.TransactionResponse{Outcome: api.TransactionResponse_UNKNOWN, Reason: errs.Line(err)}, step)
	case a.Signal == 0:
		a.fail(errs.Line(err))
	}
}

// step sends a request and returns its last response. A signal cancels it.
func (a *attempt) step(step api.TransactionRequest_Step) (resp *api.TransactionResponse, err error) {
	done := make(chan struct{})
	go func() {
		defer close(done)
		_ = a.stream.Send(&api.TransactionRequest{Step: step, DryRun: a.DryRun, Isolate: a.Isolates(), AcceptLoss: a.AcceptLoss}) // Recv reports why
		for {
			if resp, err = a.stream.Recv(); len(resp.GetChanges()) == 0 {
				return
			}
			for _, c := range resp.Changes {
				a.Changes = append(a.Changes, Change{c.Kind, string(c.Path), string(c.From)})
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
	a.Unanswered = err != nil && a.ID != ""
	return resp, err
}

// execute runs the command and sets the exit code. A terminating signal aborts even if the command then succeeds.
func (a *attempt) execute(command []string) error {
	files := []*os.File{os.Stdin, a.Stdout, os.Stderr}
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
	if err != nil || a.Signal != 0 {
		return err
	}
	if ws := state.Sys().(syscall.WaitStatus); ws.Signaled() {
		a.interrupt(ws.Signal())
	} else {
		a.Code = ws.ExitStatus()
	}
	return nil
}
