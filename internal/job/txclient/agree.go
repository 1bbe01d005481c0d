package txclient

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/control/api"
)

const (
	// MaxRuns bounds --agree. Each run takes one call of the connection to the daemon.
	MaxRuns = 15
	// leastGrace is the least time that the other runs get once a majority agrees. They get as long again as that took.
	leastGrace = 10 * time.Second
)

var (
	errOvertaken = errors.New("it was still running long after a majority had agreed")
	errHopeless  = errors.New("it was stopped when no majority was possible any more")
)

// interruption is the cause of a context that a signal has ended.
type interruption struct{ os.Signal }

func (i interruption) Error() string { return "signal: " + i.String() }

// agreement is one attempt with --agree. It holds a transaction on each of several nodes, and commits at most one.
//
// The transactions begin at slightly different moments. If their results differ, each therefore validates its read
// set: those that pass have all seen the same files, and the others have no vote.
type agreement struct {
	*Options
	*Result
	input *input

	mu       sync.Mutex
	children []*os.Process

	runs []*run
}

func (a *agreement) run(ctx context.Context, c api.TransactionsClient, signals <-chan os.Signal, command []string) {
	calls, hangUp := context.WithCancel(ctx)
	defer hangUp()
	ctx, stop := a.watch(calls, signals)
	err := a.open(calls, ctx, c)
	if err == nil {
		err = a.execute(ctx, command)
	}
	var winner *run
	if err != nil {
		a.fail(err.Error())
	} else if group := a.compare(ctx); ctx.Err() == nil {
		winner = a.decide(ctx, group)
	}
	a.abortRest(calls, winner)
	if winner != nil && a.Outcome != Conflict && a.Outcome != Failed {
		a.printOutput(ctx, winner)
	}
	stop()
	if i, is := errors.AsType[interruption](context.Cause(ctx)); is && a.Outcome != Committed && a.Outcome != Unknown {
		a.interrupt(i.Signal)
		a.Changes = nil
	}
	for _, r := range a.runs {
		if r.close(); a.Signal != 0 || r.Result == "" {
			r.Report = Report{Node: r.Node, Result: Undecided, Lost: r.Lost}
		}
		if a.Outcome == DryRun && a.Isolates() && r == winner {
			r.Lost = 0 // as after any dry run, it is not worth a message
		}
		a.Nodes = append(a.Nodes, &r.Report)
	}
}

// watch returns a context that a terminating signal ends, and passes the other signals on to the commands.
func (a *agreement) watch(ctx context.Context, signals <-chan os.Signal) (_ context.Context, stop func()) {
	ctx, cancel := context.WithCancelCause(ctx)
	var watcher sync.WaitGroup
	watcher.Go(func() {
		for ctx.Err() == nil {
			select {
			case s := <-signals:
				if s != syscall.SIGUSR1 && s != syscall.SIGUSR2 {
					cancel(interruption{s})
					return
				}
				a.mu.Lock()
				for _, child := range a.children {
					_ = child.Signal(s) // it may have exited
				}
				a.mu.Unlock()
			case <-ctx.Done():
			}
		}
	})
	return ctx, func() { cancel(nil); watcher.Wait() }
}

// open begins all transactions before any command runs.
func (a *agreement) open(calls, ctx context.Context, c api.TransactionsClient) error {
	var taken []string
	for i := range a.Agree {
		req := &api.TransactionRequest{DryRun: a.DryRun, Isolate: a.Isolates(), AcceptLoss: a.AcceptLoss, Place: true, NotOn: taken}
		if i < len(a.On) {
			req.On = api.Text(strings.TrimSpace(a.On[i]))
		}
		r, err := begin(calls, ctx, c, req, a.Notef)
		if err != nil && req.On == "" && i > 0 {
			return errs.E(errs.Busy, "", "", "--agree %d needs %[1]d nodes, but only %s can run the command: %s", a.Agree, strings.Join(taken, ", "), errs.Line(err)).
				WithRemedy("unum nodes")
		} else if err != nil {
			return err
		}
		a.runs, taken = append(a.runs, r), append(taken, r.Node)
	}
	return nil
}

// execute runs the commands, and collects their votes.
func (a *agreement) execute(ctx context.Context, command []string) (err error) {
	ctx, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	type ending struct {
		run  *run
		vote *vote
		err  error
	}
	ended, running, began := make(chan ending), 0, time.Now()
	for _, r := range a.runs {
		if err = r.start(a.input, command); err != nil {
			stop(err)
			break
		}
		a.mu.Lock()
		a.children = append(a.children, r.child)
		a.mu.Unlock()
		running++
		go func() { v, err := r.finish(ctx); ended <- ending{r, v, err} }()
	}
	var grace *time.Timer
	for running > 0 {
		e := <-ended
		if running, e.run.vote = running-1, e.vote; e.err != nil {
			e.run.fail(e.err)
		}
		switch best := len(largestGroup(a.runs)); {
		case best+running < majority(a.Agree):
			stop(errHopeless)
		case best >= majority(a.Agree) && grace == nil:
			grace = time.AfterFunc(max(leastGrace, time.Since(began)), func() { stop(errOvertaken) })
			defer grace.Stop()
		}
	}
	if err == nil {
		err = errs.Wrap(a.input.err(), "pass on the standard input", "")
	}
	return err
}

// compare returns the largest group of runs that agree, and reports how the others differ from it.
func (a *agreement) compare(ctx context.Context) []*run {
	group := largestGroup(a.runs)
	outside := func(r *run) bool { return r.vote != nil && !slices.Contains(group, r) }
	if slices.ContainsFunc(a.runs, outside) {
		a.each(func(r *run) {
			if r.vote == nil {
			} else if _, err := r.ask(ctx, api.TransactionRequest_VALIDATE); err != nil {
				r.fail(err)
			}
		})
		group = largestGroup(a.runs)
	}
	var names []string
	for _, r := range group {
		if names, r.Result = append(names, r.Node), Undecided; len(group) >= majority(a.Agree) {
			r.Result = Agreed
		}
	}
	for _, r := range a.runs {
		if outside(r) {
			from := firstOpen(group)
			r.Result, r.From, r.Differences = Differed, names, r.vote.differences(*from.vote)
			if r.vote.files != from.vote.files && r.vote.code == 0 && from.vote.code == 0 {
				r.compareFiles(ctx, from)
			}
		}
	}
	return group
}

// firstOpen returns a run of a group, if possible one whose node has not been lost.
func firstOpen(group []*run) *run { return group[max(0, slices.IndexFunc(group, (*run).isOpen))] }

// decide sets the outcome. With a majority, it takes the last step in one of its runs, and returns that.
func (a *agreement) decide(ctx context.Context, group []*run) *run {
	if len(group) < majority(a.Agree) {
		a.lackMajority(len(group))
		return nil
	}
	r, step := firstOpen(group), api.TransactionRequest_COMMIT
	if a.ID, a.Code = r.id, r.vote.code; a.Code != 0 {
		step = api.TransactionRequest_ABORT
	} else if a.DryRun {
		step, a.Changes = api.TransactionRequest_DRY_RUN, []Change{}
	}
	switch err := r.end(ctx, step, func(c *api.TransactionChange) {
		a.Changes = append(a.Changes, Change{c.Kind, string(c.Path), string(c.From)})
	}); {
	case err == nil:
		a.conclude(r.last, step)
	case step == api.TransactionRequest_COMMIT:
		a.conclude(&api.TransactionResponse{Outcome: api.TransactionResponse_UNKNOWN, Reason: errs.Line(err)}, step)
	default:
		a.fail(errs.Line(err))
	}
	return r
}

// lackMajority explains why at most so many runs agree.
func (a *agreement) lackMajority(most int) {
	having := func(want string) int {
		return slices.IndexFunc(a.runs, func(r *run) bool { return r.Result == want })
	}
	switch i := having(Conflict); {
	case i >= 0:
		a.conclude(a.runs[i].last, api.TransactionRequest_VALIDATE)
	case having(Differed) >= 0:
		a.Outcome, a.Code = Disagreed, codeDisagreed
		a.Reason = fmt.Sprintf("no %d of the %d nodes have the same result", majority(a.Agree), a.Agree)
	default:
		a.fail(fmt.Sprintf("%d of the %d nodes must agree, but only %d returned a result", majority(a.Agree), a.Agree, most))
	}
}

// abortRest ends the open transactions.
func (a *agreement) abortRest(ctx context.Context, winner *run) {
	ctx, cancel := context.WithTimeout(ctx, abortLimit)
	defer cancel()
	needless := a.needless(winner)
	a.each(func(r *run) {
		step := api.TransactionRequest_ABORT
		if needless[r] {
			step = api.TransactionRequest_DISCARD
		}
		if r != winner {
			_ = r.end(ctx, step, nil) // the end of the call aborts too
		}
	})
}

// needless returns the runs whose files need not be kept as lost changes. A command that may write outside /unum can
// have deleted its node's sources. Otherwise one copy of each result is enough, and none after a commit.
func (a *agreement) needless(winner *run) map[*run]bool {
	needless, kept := map[*run]bool{}, map[vote]bool{}
	if winner != nil {
		kept[*winner.vote] = true
	}
	for _, r := range a.runs {
		switch {
		case !a.Isolates():
			needless[r] = a.Outcome == Committed && r.Result == Agreed
		case a.Outcome == Committed:
			needless[r] = true
		case r.vote != nil && r.isOpen():
			needless[r], kept[*r.vote] = kept[*r.vote], true
		}
	}
	return needless
}

// printOutput prints the agreed output. That comes last, so that no attempt with a conflict prints any.
func (a *agreement) printOutput(ctx context.Context, r *run) {
	signal.Ignore(syscall.SIGPIPE)
	for i, to := range []*os.File{a.Stdout, os.Stderr} {
		switch err := r.copyOutput(ctx, to, i); {
		case err == nil, errors.Is(err, syscall.EPIPE):
		case a.Outcome == Committed: // neither 0 nor a code that says that nothing has changed
			a.Code, a.Warning = CodeUnknown, "the transaction has committed, but its output is incomplete: "+errs.Line(err)
		case a.Outcome == DryRun:
			a.fail("print the command's output: " + errs.Line(err))
		}
	}
}

// each calls f for all runs concurrently.
func (a *agreement) each(f func(*run)) {
	var wg sync.WaitGroup
	for _, r := range a.runs {
		wg.Go(func() { f(r) })
	}
	wg.Wait()
}
