package each

import (
	"fmt"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// Result is a task that has ended, as --json and the resume file have it.
type Result struct {
	Line    uint64  `json:"line"` // from 1
	Input   *string `json:"input,omitempty"`
	Input64 []byte  `json:"input_base64,omitempty"` // when it is not UTF-8
	Node    string  `json:"node,omitempty"`
	Code    int     `json:"code"`
	Signal  int     `json:"signal,omitempty"`
	Error   string  `json:"error,omitempty"` // why it was not started, or is not known to have ended
	Seconds float64 `json:"seconds"`
	CPU     float64 `json:"cpu_seconds"`
	Tries   int     `json:"tries"`

	Stdout   *string `json:"stdout,omitempty"`
	Stdout64 []byte  `json:"stdout_base64,omitempty"`
	Stderr   *string `json:"stderr,omitempty"`
	Stderr64 []byte  `json:"stderr_base64,omitempty"`
}

// printer prints and counts results, and records them in the resume file.
type printer struct {
	cfg    *Config
	resume *resumeFile // nil: none
	spool  spool
	bar    progressBar

	ready map[uint64]*task // with Ordered, the tasks that ended before an earlier one
	next  uint64           // the first line without a result

	began   time.Time
	ended   uint64 // including the skipped tasks
	skipped uint64
	failed  uint64
	first   Result // the failure with the lowest line number
}

func newPrinter(cfg *Config) *printer {
	return &printer{cfg: cfg, bar: progressBar{to: cfg.Progress}, ready: map[uint64]*task{}, next: 1, began: time.Now()}
}

// skip finishes a task without running it, if the resume file lists it as done.
func (p *printer) skip(t *task) (bool, error) {
	if !p.resume.take(t) {
		return false, nil
	}
	p.skipped++
	p.ended++
	return true, p.finish(t) // it prints nothing, but later results may wait for it
}

// finish prints a result when its turn has come.
func (p *printer) finish(t *task) error {
	if !p.cfg.Ordered {
		return p.print(t)
	}
	p.ready[t.n] = t
	for t := p.ready[p.next]; t != nil; t = p.ready[p.next] {
		delete(p.ready, p.next)
		p.next++
		if err := p.print(t); err != nil {
			return err
		}
	}
	return nil
}

// print prints a result, and records it.
func (p *printer) print(t *task) error {
	if t.res.N == 0 { // skipped
		return nil
	}
	r := Result{Line: t.n, Node: t.node.String(), Code: t.res.Code, Signal: t.res.Signal, Error: t.res.Text, Seconds: t.res.Took.Seconds(), CPU: t.res.CPU.Seconds(), Tries: t.tries}
	r.Input, r.Input64 = text(t.line)
	p.bar.clear()
	if p.cfg.JSON {
		if err := p.spool.json(p.cfg.Out, r, &t.wrote); err != nil {
			return err
		}
	} else {
		if err := p.spool.print(p.cfg.Out, p.cfg.Err, &t.wrote); err != nil {
			return err
		}
		if r.Error != "" {
			fmt.Fprintf(p.cfg.Err, "unum: each: line %d: %s\n", t.n, r.Error)
		}
	}
	p.ended++
	if r.Code != 0 {
		if p.failed++; p.first.Line == 0 || r.Line < p.first.Line {
			p.first = r
		}
	}
	return p.resume.add(r)
}

// warn prints a message that belongs to no task.
func (p *printer) warn(text string) {
	p.bar.clear()
	fmt.Fprintln(p.cfg.Err, "unum: each:", text)
}

// draw updates the progress line, while out tasks are on that many nodes.
func (p *printer) draw(in *input, out, nodes int) {
	if p.bar.to != nil {
		p.bar.show(line(p.ended, in.total.Load(), in.all.Load(), p.failed, out, nodes, p.ended-p.skipped, time.Since(p.began)))
	}
}

// summarize reports the failures, and returns the exit code.
func (p *printer) summarize() int {
	if p.failed > 0 {
		how := fmt.Sprintf("exit code %d", p.first.Code)
		if p.first.Signal != 0 {
			how = unix.SignalName(syscall.Signal(p.first.Signal))
		}
		fmt.Fprintf(p.cfg.Err, "unum: each: %d of %d commands failed; the first is that of line %d: %s\n", p.failed, p.ended, p.first.Line, how)
	}
	return p.first.Code
}
