package cli

import (
	"cmp"
	"context"
	"fmt"
	"path/filepath"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/printable"
	"github.com/unum-os/unum/internal/cli/queueview"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/job/batch"
)

// print prints the output of any job, of an array, or of some of its tasks.
func (p *logPrinter) print(ctx context.Context, ref queueview.Ref) error {
	list := func(job uint64) (entries []*api.QueueEntry, err error) {
		err = p.ask(ctx, func(c *api.Client) error {
			entries, err = queueLister(ctx, c)(job)
			return err
		})
		return entries, err
	}
	if ref.Indexes != nil && !ref.Several() {
		job, err := ref.Resolve(list)
		if err != nil {
			return err
		}
		ref = queueview.Ref{Job: job}
	}
	entries, err := list(ref.Job)
	switch {
	case ref.Indexes == nil && (err == nil && len(entries) == 0 || errs.Has(err, errs.NotSupported)):
		return p.log(ctx, ref.Job) // it is not a submitted job
	case err != nil:
		return err
	case ref.Indexes == nil && !queueview.IsArray(ref.Job, entries):
		return p.submitted(ctx, entries[0])
	}
	if _, err := ref.Select(entries); err != nil {
		return err
	}
	return p.array(ctx, list, ref, queueview.Tasks(entries))
}

// submitted names the output files of one submitted job, and prints its log.
func (p *logPrinter) submitted(ctx context.Context, e *api.QueueEntry) error {
	for i, pattern := range [][]byte{e.Stdout, e.Stderr} {
		if len(pattern) > 0 && (e.Starts > 0 || e.State == api.QueueEntry_PENDING) {
			p.note("the %s of job %s goes to %s", [2]string{"output", "standard error"}[i], queueview.Label(e), printable.String(outputFile(e, pattern)))
		}
	}
	err := p.log(ctx, e.Job)
	absent := errs.Unanswered(err)
	awaited := p.follow && e.State < api.QueueEntry_COMPLETED                                      // success would say that the job has ended
	if len(e.Stdout) > 0 && e.Starts > 0 && (errs.Has(err, errs.NotFound) || absent && !awaited) { // the file outlives the log and its node
		return nil
	}
	return err
}

// array prints the tasks that ref names. It continues after a task whose output is missing.
func (p *logPrinter) array(ctx context.Context, list queueview.Lister, ref queueview.Ref, tasks []queueview.Task) error {
	noted := map[*api.QueueEntry]bool{}
	for i, t := range tasks {
		if ref.Indexes != nil && !ref.Indexes.Has(t.Index) {
			continue
		}
		if ref.Indexes == nil && (i == 0 && t.Job != ref.Job+1 || i > 0 && t.Job != tasks[i-1].Job+1) {
			p.code = fail(p.errOut, p.verb, errs.E(errs.NotFound, "", "", "the records of some tasks before %v have expired", queueview.TaskRef(ref.Job, t.Index)))
		}
		e, pending := t.Entry, t.Entry.State == api.QueueEntry_PENDING
		if pending && !p.follow || !pending && e.Index == nil {
			if !noted[e] {
				noted[e] = true
				p.note("no output from %s: %s", queueview.Label(e), printable.String(cmp.Or(e.Text, "not started")))
			}
			continue
		}
		if err := p.header(queueview.TaskRef(ref.Job, t.Index)); err != nil {
			return err
		}
		var err error
		if pending {
			e, err = queueview.Confirm(list, ref.Job, t.Index, t.Job)
		}
		if err == nil {
			err = p.submitted(ctx, e)
		}
		switch {
		case err == nil:
		case ctx.Err() != nil, errs.Has(err, errs.Permission): // the other tasks would fail in the same way
			return err
		default:
			p.code = fail(p.errOut, p.verb, err)
		}
	}
	return nil
}

func (p *logPrinter) header(task queueview.Ref) error {
	before := ""
	if p.midLine {
		before, p.midLine = "\n", false
	}
	_, err := fmt.Fprintf(p.out, "%s==> %v <==\n", before, task)
	return err
}

// outputFile returns the file that a pattern stands for, and the node on which the job opens it.
func outputFile(e *api.QueueEntry, pattern []byte) string {
	names, where := batch.Names{Job: e.Job, Index: e.GetIndex(), Name: e.Name, User: e.User, Host: "%N"}, ""
	if e.Index != nil {
		names.Array = e.Submission
	}
	if len(e.Nodes) > 0 {
		names.Host, where = e.Nodes[0], " on node "+e.Nodes[0]
	}
	file := batch.Expand(string(pattern), names)
	if !filepath.IsAbs(file) {
		file = filepath.Join(string(e.Cwd), file)
	}
	return file + where
}
