package main

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/unum-os/unum/internal/base/testenv"
)

// errFailed means that the events already show a failure.
var errFailed = errors.New("tests failed")

// runner is one run of the selected tests.
type runner struct {
	root    string // of the source tree, absolute
	tests   []test // all of the source tree
	sel     selection
	budget  float64 // processors; 0: the default
	summary string  // the file for the summary; empty: out

	namespaces, privateTmp bool    // what this machine allows
	record                 *record // nil: this run keeps none
	state                  string  // of the source tree, if the run resumes its record
	abort                  context.CancelCauseFunc

	mu       sync.Mutex
	out      io.Writer // gets the events, and some lines of text
	packages map[string]*progress
	failed   bool
}

// progress is how far the suites with one label have come.
type progress struct {
	left    int
	failed  bool
	elapsed time.Duration
}

// run runs every selected test that has no result yet, also after a failure.
func (r *runner) run(ctx context.Context) (err error) {
	ctx, r.abort = context.WithCancelCause(ctx)
	defer r.abort(nil)
	suites, err := plan(r.tests, r.sel)
	if err != nil {
		return err
	}
	costs, _, err := parseCosts(committedCosts)
	if err != nil {
		return err
	}
	lock, err := r.lockTree()
	if err != nil {
		return err
	}
	defer lock.Close()
	if err := errors.Join(r.removeLeftovers(), r.openRecord()); err != nil {
		return err
	}
	pending := r.resume(suites)
	if len(pending) > 0 {
		if err = r.prepare(ctx, pending); err == nil {
			costOf := func(u *suite) cost { return costs.of(r.sel.tier, u) }
			schedule(ctx, pending, costOf, cmp.Or(r.budget, defaultBudget(r.sel)), func(u *suite, g *gate) { r.runAndReport(ctx, u, g) })
		}
	}
	err = errors.Join(cmp.Or(context.Cause(ctx), err), r.removeLeftovers(), r.summarize(suites))
	if r.record != nil {
		err = errors.Join(err, r.record.close())
	}
	if err == nil && r.failed {
		return errFailed
	}
	return err
}

// lockTree keeps other runs out of the source tree. They would replace this run's binaries, and remove its labs.
func (r *runner) lockTree() (*os.File, error) {
	if err := os.MkdirAll(r.bin(""), 0o755); err != nil {
		return nil, err
	}
	dir, err := os.Open(r.bin(""))
	if err != nil {
		return nil, err
	}
	if err := syscall.Flock(int(dir.Fd()), syscall.LOCK_EX|syscall.LOCK_NB); err != nil {
		dir.Close()
		return nil, fmt.Errorf("tests are already running in %s (%w); wait for them, or use another worktree", r.root, err)
	}
	return dir, nil
}

// openRecord opens the record of the full tier, or starts a new one for the costs of the whole quick tier.
func (r *runner) openRecord() (err error) {
	switch {
	case r.sel == selection{tier: testenv.Quick}:
		r.record, err = openRecord(filepath.Join(r.root, recordsDir, "quick.jsonl"), os.O_TRUNC)
	case r.sel.tier == testenv.Full && r.sel.only == "":
		if r.state, err = treeState(r.root); err != nil {
			r.printf("== the results are not recorded, because the commit is unknown: %v\n", err)
			return nil
		}
		r.record, err = openRecord(filepath.Join(r.root, recordsDir, r.state+".jsonl"), 0)
	}
	return err
}

// resume reports the recorded results of the suites again, and returns the suites with the tests that have none.
func (r *runner) resume(suites []*suite) (pending []*suite) {
	r.packages = map[string]*progress{}
	for _, u := range suites {
		if r.packages[u.label()] == nil {
			r.packages[u.label()] = &progress{}
		}
		r.packages[u.label()].left++
	}
	if r.state == "" {
		return suites
	}
	for _, u := range suites {
		for _, test := range slices.Sorted(maps.Keys(r.record.results[u.name])) {
			// A failure counts even if its test is not selected, because it explains that of the process.
			if e, ok := r.record.result(u.name, test); ok && (e.isFailure() || slices.Contains(u.names, test)) {
				r.emit(replay(e, u.label())...)
				u.names = slices.DeleteFunc(u.names, func(name string) bool { return name == test })
				r.packages[u.label()].failed = r.packages[u.label()].failed || e.isFailure()
			}
		}
		if len(u.names) > 0 {
			pending = append(pending, u)
		} else {
			r.finish(u, outcome{})
		}
	}
	return pending
}

// prepare compiles everything before any test runs, and finds out how the machine can isolate the suites.
func (r *runner) prepare(ctx context.Context, suites []*suite) error {
	began := time.Now()
	if err := r.compile(ctx, suites); err != nil {
		return err
	}
	r.printf("== compilation took %v\n", time.Since(began).Round(time.Second))
	if r.state != "" {
		if state, err := treeState(r.root); err != nil || state != r.state {
			return cmp.Or(err, errors.New("the source tree has changed during compilation; run the tests again"))
		}
		r.record.began = time.Now()
	}
	needed, err := r.goCommand(ctx, nil, "env", "GOMOD", "GOROOT", "GOCACHE", "GOMODCACHE", "GOTMPDIR")
	r.namespaces = exec.Command("unshare", "--mount", "--net", "ip", "link", "set", "lo", "up").Run() == nil
	r.privateTmp = !strings.Contains("\n"+needed+os.TempDir(), "\n/tmp/")
	return err
}

// runAndReport runs a suite, and prints and records what happens. What follows an interruption is no result.
func (r *runner) runAndReport(ctx context.Context, u *suite, g *gate) {
	results := newCollector(u, func(e entry) {
		if r.record == nil || ctx.Err() != nil {
			return
		}
		if err := r.record.add(e); err != nil {
			r.abort(fmt.Errorf("record a result: %w", err))
		}
	})
	result, err := r.runSuite(ctx, u, g, func(e event) {
		if ctx.Err() != nil {
			return
		}
		results.observe(e)
		r.emit(e)
		if u.guest != nil {
			u.guest.record(e)
		}
	})
	if err != nil {
		r.abort(fmt.Errorf("run %s: %w", u.name, err))
	}
	if ctx.Err() != nil {
		return
	}
	results.end(result, r.sel.tier.String())
	if u.guest != nil {
		u.guest.broken = result.failure != nil
	}
	r.finish(u, result)
}

// finish counts a suite as ended, and gives its package a verdict if it was the last.
func (r *runner) finish(u *suite, result outcome) {
	r.mu.Lock()
	p := r.packages[u.label()]
	p.left, p.failed, p.elapsed = p.left-1, p.failed || result.failure != nil, p.elapsed+result.wall
	verdict, last := event{Action: passed, Package: u.label(), Elapsed: p.elapsed.Seconds()}, p.left == 0
	if p.failed {
		verdict.Action, r.failed = failed, true
	}
	r.mu.Unlock()
	if last {
		r.emit(verdict)
	}
}

// summarize writes the results by kernel, or the state of the full tier's record.
func (r *runner) summarize(suites []*suite) error {
	var summary string
	switch {
	case r.sel.kernels != "":
		var ok bool
		summary, ok = summarizeKernels(suites)
		r.failed = r.failed || !ok
	case r.state != "":
		all, err := plan(r.tests, selection{tier: r.sel.tier})
		if err != nil {
			return err
		}
		summary = r.record.summarize(all) + fmt.Sprintf("To start afresh, remove %s/%s.jsonl. ONLY=REGEXP repeats tests without the record.\n", recordsDir, r.state)
	}
	if r.summary != "" {
		return os.WriteFile(r.summary, []byte(summary), 0o644)
	}
	r.printf("%s", summary)
	return nil
}

// emit prints events with the current time, from which gotestsum computes the duration of the run.
func (r *runner) emit(events ...event) {
	for _, e := range events {
		e.Time = time.Now()
		line, _ := json.Marshal(e) // it has only strings and finite numbers
		r.printf("%s\n", line)
	}
}

func (r *runner) printf(format string, args ...any) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if _, err := fmt.Fprintf(r.out, format, args...); err != nil {
		r.abort(err)
	}
}
