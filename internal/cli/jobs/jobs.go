// Package jobs is what the verbs about jobs do on the command line: ask the
// daemon, print, and return an exit code.
//
// Every function returns 0 for success, 125 when Unum failed (after a sentence on
// errOut), or what its own comment says. sock is the daemon's socket, as
// socket.Path returns it.
package jobs

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"text/tabwriter"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/job/agent"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/view"
	"github.com/unum-os/unum/internal/sys/signals"
)

const (
	// askTimeout bounds the questions that are answered at once.
	askTimeout = 15 * time.Second
	// awayLimit is how long who waits for a job does so without a daemon: detached jobs
	// outlive theirs, and it may be starting anew. It is looked for every awayPause.
	awayLimit = time.Minute
	awayPause = 100 * time.Millisecond
)

// Fail prints err as the failure of verb and returns 125.
func Fail(errOut io.Writer, verb string, err error) int {
	var e *errs.Error
	text := err.Error()
	if errors.As(err, &e) && e.Remedy != "" && !strings.Contains(text, "\ntry: ") {
		text += "\ntry: " + e.Remedy
	}
	fmt.Fprintf(errOut, "unum: %s: %s\n", verb, text)
	return jobapi.CodeFailed
}

// Ask dials the daemon for one question, which has its answer when f returns.
func Ask(ctx context.Context, sock string, f func(c *api.Client) error) error {
	c, err := api.Dial(ctx, sock)
	if err != nil {
		return err
	}
	defer c.Close()
	return f(c)
}

// persist is Ask for who waits for a detached job: that outlives its daemon, and the next
// one is asked.
func persist(ctx context.Context, sock string, f func(c *api.Client) error) error {
	there := false
	for away := time.Duration(0); ; away += awayPause {
		began := time.Now()
		err := Ask(ctx, sock, func(c *api.Client) error {
			there = true
			return f(c)
		})
		if time.Since(began) > awayPause { // it went away while this waited
			away = 0
		}
		if err == nil || !errs.Has(err, errs.Unavailable) || !there || away >= awayLimit {
			return err
		}
		select {
		case <-time.After(awayPause):
		case <-ctx.Done():
		}
	}
}

// Healthy returns nil if the node does all it is there for, and otherwise what is
// wrong with it.
func Healthy(ctx context.Context, sock string) error {
	return Ask(ctx, sock, func(c *api.Client) error {
		_, err := c.Node.Healthy(ctx, &api.HealthyRequest{})
		return err
	})
}

// ParseJob reads a job number, with or without a leading %.
func ParseJob(s string) (ids.Job, error) {
	n, err := strconv.ParseUint(strings.TrimPrefix(s, "%"), 10, 64)
	if err != nil || n == 0 {
		return 0, errs.E(errs.Invalid, "", "", "job %q: want a number, as unum ps shows them", s)
	}
	return ids.Job(n), nil
}

// Jobs returns the jobs of the whole cluster, those that a job has started behind it,
// with how deep they are below the first; and the last part of the answer.
func Jobs(ctx context.Context, c *api.Client, all bool) (jobs []*api.Job, depth []int, last *api.ListJobsResponse, err error) {
	return list(ctx, c, &api.ListJobsRequest{All: all})
}

func list(ctx context.Context, c *api.Client, req *api.ListJobsRequest) (jobs []*api.Job, depth []int, last *api.ListJobsResponse, err error) {
	parts, err := c.Jobs.List(ctx, req)
	for err == nil {
		var p *api.ListJobsResponse
		if p, err = parts.Recv(); err == nil {
			jobs, last = append(jobs, p.Jobs...), p
		}
	}
	if err != io.EOF {
		return nil, nil, nil, err
	}
	jobs, depth = tree(jobs)
	return jobs, depth, last, nil
}

// tree puts each job behind the one that started it, if that is there. A job has a
// higher number than its parent; of what says otherwise it makes a first one.
func tree(jobs []*api.Job) (out []*api.Job, depth []int) {
	there := map[uint64]bool{}
	for _, j := range jobs {
		there[j.Id] = true
	}
	below := map[uint64][]*api.Job{}
	for _, j := range jobs {
		p := j.Parent
		if !there[p] || p >= j.Id {
			p = 0
		}
		below[p] = append(below[p], j)
	}
	var walk func(id uint64, deep int)
	walk = func(id uint64, deep int) {
		for _, j := range below[id] {
			out, depth = append(out, j), append(depth, deep)
			walk(j.Id, deep+1)
		}
	}
	walk(0, 0)
	return out, depth
}

// newestLast puts jobs, which stand in a tree's order, in such an order that their tree
// ends with the one that was started last: it stands above the prompt.
func newestLast(jobs []*api.Job) []*api.Job {
	last := map[uint64]time.Time{} // the latest start of a job and of those below it
	for _, j := range slices.Backward(jobs) {
		if t := j.Start.AsTime(); t.After(last[j.Id]) {
			last[j.Id] = t
		}
		if j.Parent < j.Id && last[j.Id].After(last[j.Parent]) {
			last[j.Parent] = last[j.Id]
		}
	}
	return slices.SortedStableFunc(slices.Values(jobs), func(a, b *api.Job) int { return last[a.Id].Compare(last[b.Id]) })
}

// watchEvery is how often unum ps --watch looks again.
const watchEvery = time.Second

// Watch is `unum ps --watch`: PS again and again, until ctx ends. On a terminal each
// takes the place of the last.
func Watch(ctx context.Context, sock string, out, errOut io.Writer, asJSON, all, terminal bool) int {
	t := time.NewTicker(watchEvery)
	defer t.Stop()
	for {
		var page, said bytes.Buffer
		code := PS(ctx, sock, &page, &said, asJSON, all)
		if ctx.Err() != nil {
			return jobapi.CodeFailed // the caller knows which signal it was
		}
		if terminal {
			io.WriteString(out, "\x1b[H\x1b[2J")
		}
		errOut.Write(said.Bytes())
		if _, err := out.Write(page.Bytes()); err != nil || code != 0 {
			return max(code, jobapi.CodeFailed)
		}
		select {
		case <-t.C:
		case <-ctx.Done():
		}
	}
}

// PS is `unum ps`: the jobs of the whole cluster, with all also the ended ones. The newest
// is the last; as JSON they stand in the order of their numbers, each before those it started.
func PS(ctx context.Context, sock string, out, errOut io.Writer, asJSON, all bool) int {
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	var jobs []*api.Job
	var depth []int
	var last *api.ListJobsResponse
	err := Ask(ctx, sock, func(c *api.Client) (err error) {
		jobs, depth, last, err = list(ctx, c, &api.ListJobsRequest{All: all, Moves: true})
		return err
	})
	if err != nil {
		return Fail(errOut, "ps", err)
	}
	if !asJSON {
		jobs, depth = tree(newestLast(jobs))
	}
	names := map[uint32]string{}
	rows := make([]view.JobJSON, 0, len(jobs))
	for _, j := range jobs {
		if rows = append(rows, view.ToJobJSON(j, names)); j.Unsaved != "" && !asJSON {
			fmt.Fprintf(errOut, "unum: ps: job %d gets no checkpoint: %s\n", j.Id, j.Unsaved)
		}
	}
	for _, n := range last.GetSilent() {
		fmt.Fprintf(errOut, "unum: ps: node %v does not answer: its running jobs are shown as the record knows them\n", ids.Node(n))
	}
	if p := last.GetRecordProblem(); p != "" {
		fmt.Fprintf(errOut, "unum: ps: the record cannot be read, ended and lost jobs are missing: %s\n", p)
	}
	if asJSON {
		e := json.NewEncoder(out)
		e.SetIndent("", "  ")
		if err := e.Encode(rows); err != nil {
			return Fail(errOut, "ps", err)
		}
		return 0
	}
	tw := tabwriter.NewWriter(out, 0, 8, 2, ' ', 0)
	fmt.Fprintln(tw, "ID\tNODE\tHOME\tSTATE\tUSER\tCPU\tRSS\tSTARTED\tMOVABLE\tCOMMAND")
	for i, w := range rows {
		if depth[i] > 0 {
			w.Command = strings.Repeat("  ", depth[i]-1) + `\_ ` + w.Command
		}
		if w.Stopped {
			w.State = "stopped"
		}
		if w.Moving != "" {
			w.State = "moving"
		}
		if runs := w.Incarnation - w.Moves; runs > 1 {
			w.State += fmt.Sprintf("(%d)", runs)
		}
		w.State += ending(jobs[i])
		if w.Node == "" {
			w.Node = "-"
		}
		fmt.Fprintf(tw, "%d\t%s\t%s\t%s\t%s\t%s\t%s\t%s\t%s\t%s\n", w.ID, w.Node, w.Home, w.State, w.User,
			cpuTime(w.CPU), Size(w.RSS), since(jobs[i].Start.AsTime()), movable(&w), short(w.Command))
	}
	if err := tw.Flush(); err != nil {
		return Fail(errOut, "ps", err)
	}
	return 0
}

func movable(j *view.JobJSON) string {
	switch {
	case j.Movable == nil || j.Moving != "":
		return "-"
	case *j.Movable:
		return "yes"
	}
	return "no"
}

// ending is what stands behind the state of a job that did not end well: the signal that
// ended it, or its exit code.
func ending(j *api.Job) string {
	switch name := unix.SignalName(syscall.Signal(j.Signal)); {
	case name != "":
		return ":" + name
	case j.Signal != 0: // of the real-time ones, which have no names
		return fmt.Sprintf(":signal-%d", j.Signal)
	case j.Code != 0:
		return fmt.Sprintf(":%d", j.Code)
	}
	return ""
}

// User returns the name of a job's user, or his number.
func User(j *api.Job) string { return view.User(map[uint32]string{}, j) }

func short(s string) string {
	const most = 60 // leaves room for the other columns on a line of 132
	r := []rune(s)
	if len(r) <= most {
		return s
	}
	return string(r[:most-1]) + "…"
}

func since(t time.Time) string {
	t = t.Local()
	if time.Since(t) < 20*time.Hour {
		return t.Format("15:04:05")
	}
	return t.Format("Jan 02 15:04")
}

func cpuTime(s float64) string {
	if s < 60 {
		return fmt.Sprintf("%.2fs", s)
	}
	return time.Duration(s * 1e9).Round(time.Second).String()
}

// Size prints a number of bytes in few letters.
func Size(n int64) string {
	const k = 1024
	switch {
	case n == 0:
		return "-"
	case n < k*k:
		return fmt.Sprintf("%dK", n/k)
	case n < k*k*k:
		return fmt.Sprintf("%.1fM", float64(n)/(k*k))
	}
	return fmt.Sprintf("%.1fG", float64(n)/(k*k*k))
}

// Kill is `unum kill [-s SIG] JOB...`: it signals each job's process group. Its
// code is 1 when at least one could not be signalled, 125 when one's node was silent.
func Kill(ctx context.Context, sock string, errOut io.Writer, signal string, jobs []string) int {
	sig, err := signals.Parse(signal)
	if err != nil {
		return Fail(errOut, "kill", err)
	}
	code := 0
	err = Ask(ctx, sock, func(a *api.Client) error {
		for _, s := range jobs {
			id, err := ParseJob(s)
			if err == nil {
				c, cancel := context.WithTimeout(ctx, askTimeout)
				_, err = a.Jobs.Kill(c, &api.KillRequest{Job: uint64(id), Signal: int32(sig)})
				cancel()
			}
			if err != nil {
				if n := Fail(errOut, "kill", err); errs.Has(err, errs.Unavailable) {
					code = n
				}
				code = max(code, 1)
			}
		}
		return nil
	})
	if err != nil {
		return Fail(errOut, "kill", err)
	}
	return code
}

// Forget is `unum ps --forget JOB...`: each job, which must have ended, and what it has
// printed is forgotten. Its code is 1 when at least one was not.
func Forget(ctx context.Context, sock string, errOut io.Writer, jobs []string) int {
	code := 0
	err := Ask(ctx, sock, func(a *api.Client) error {
		for _, s := range jobs {
			id, err := ParseJob(s)
			if err == nil {
				c, cancel := context.WithTimeout(ctx, askTimeout)
				_, err = a.Jobs.Forget(c, &api.ForgetRequest{Job: uint64(id)})
				cancel()
			}
			if err != nil {
				Fail(errOut, "ps --forget", err)
				code = 1
			}
		}
		return nil
	})
	if err != nil {
		return Fail(errOut, "ps --forget", err)
	}
	return code
}

// Wait is `unum wait JOB...`: it waits for all, and its code is the last one's, as of a
// shell's wait; 125 with a sentence for a job that was lost.
func Wait(ctx context.Context, sock string, errOut io.Writer, jobs []string) int {
	code := 0
	for _, job := range jobs {
		if code = await(ctx, sock, errOut, "wait", job); ctx.Err() != nil {
			break
		}
	}
	return code
}

// await waits for a job, for a verb, and returns its code.
func await(ctx context.Context, sock string, errOut io.Writer, verb, job string) int {
	id, err := ParseJob(job)
	if err != nil {
		return Fail(errOut, verb, err)
	}
	var w *api.WaitResponse
	if err := persist(ctx, sock, func(c *api.Client) (err error) {
		w, err = c.Jobs.Wait(ctx, &api.WaitRequest{Job: uint64(id)})
		return err
	}); ctx.Err() != nil {
		return jobapi.CodeFailed // the caller knows which signal it was
	} else if err != nil {
		return Fail(errOut, verb, err)
	}
	r := agent.RecordOf(w.Job)
	if r.Past != "" {
		fmt.Fprintf(errOut, "unum: %s: job %d ended in incarnation %d: %s\n", verb, id, r.Incarnation, r.Past)
	}
	switch {
	case r.State == agent.Lost:
		fmt.Fprintf(errOut, "unum: %s: job %d is lost: %s\n", verb, id, r.Text)
	case r.State == agent.Killed && r.Text != "":
		fmt.Fprintf(errOut, "unum: %s: job %d was ended by Unum: %s\n", verb, id, r.Text)
	case r.Text != "":
		fmt.Fprintf(errOut, "unum: %s: job %d: %s\n", verb, id, r.Text)
	}
	return r.ExitCode()
}

// Logs is `unum logs [-f] JOB`: the job's stdout to out and its stderr to errOut;
// with follow until it ends. When ctx ends it returns 125 without a word: the
// caller knows which signal it was.
func Logs(ctx context.Context, sock string, out, errOut io.Writer, follow bool, job string) int {
	return output(ctx, sock, out, errOut, "logs", follow, job)
}

// output prints what a job has written, for a verb.
func output(ctx context.Context, sock string, out, errOut io.Writer, verb string, follow bool, job string) int {
	id, err := ParseJob(job)
	if err != nil {
		return Fail(errOut, verb, err)
	}
	ask := Ask
	if follow {
		ask = persist
		var stop context.CancelFunc
		ctx, stop = whileRead(ctx, out)
		defer stop()
	}
	has := &api.LogsRequest{Job: uint64(id), Follow: follow}
	err = ask(ctx, sock, func(c *api.Client) error {
		pieces, err := c.Jobs.Logs(ctx, has)
		if err != nil {
			return err
		}
		for {
			p, err := pieces.Recv()
			if err == io.EOF {
				return nil
			}
			if err != nil {
				return err
			}
			if p.Incarnation != has.Incarnation {
				has.Incarnation, has.Stdout, has.Stderr = p.Incarnation, 0, 0
			}
			w, n := out, &has.Stdout
			switch p.Fd {
			case 0:
				fmt.Fprintf(errOut, "unum: %s: %s\n", verb, p.Data)
				has.Stdout, has.Stderr = p.Stdout, p.Stderr
				continue
			case 2:
				w, n = errOut, &has.Stderr
			}
			if _, err := w.Write(p.Data); err != nil {
				return err
			}
			*n += uint64(len(p.Data))
		}
	})
	switch {
	case err == nil:
		return 0
	case context.Cause(ctx) == syscall.EPIPE:
		return jobapi.CodeSignal + int(syscall.SIGPIPE)
	case ctx.Err() != nil:
		return jobapi.CodeFailed
	}
	return Fail(errOut, verb, err)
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

// Attach is `unum attach JOB`: for a detached job what `unum run` is for another. It
// prints what the job has written and goes on writing, passes signals on to it, and
// returns its exit code.
func Attach(ctx context.Context, sock string, out, errOut io.Writer, signals <-chan os.Signal, job string) int {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	go func() {
		for {
			select {
			case s := <-signals:
				if n, ok := s.(syscall.Signal); ok {
					Kill(ctx, sock, errOut, strconv.Itoa(int(n)), []string{job})
				}
			case <-ctx.Done():
				return
			}
		}
	}()
	if code := output(ctx, sock, out, errOut, "attach", true, job); code != 0 {
		return code
	}
	return await(ctx, sock, errOut, "attach", job)
}

// Why is `unum why JOB`: why it runs where it runs, in prices.
func Why(ctx context.Context, sock string, out, errOut io.Writer, asJSON bool, job string) int {
	id, err := ParseJob(job)
	if err != nil {
		return Fail(errOut, "why", err)
	}
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	var w *api.WhyResponse
	if err := Ask(ctx, sock, func(c *api.Client) (err error) {
		w, err = c.Jobs.Why(ctx, &api.WhyRequest{Job: uint64(id), Json: asJSON})
		return err
	}); err != nil {
		return Fail(errOut, "why", err)
	}
	if _, err := io.WriteString(out, w.Text); err != nil {
		return Fail(errOut, "why", err)
	}
	return 0
}
