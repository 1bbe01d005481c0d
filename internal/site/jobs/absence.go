package jobs

import (
	"cmp"
	"context"
	"fmt"
	"path"
	"strings"
	"syscall"
	"time"

	"github.com/unum-os/unum/internal/base/backoff"
	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/queuestate"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/fs/client/authors"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/snapshot"
	"github.com/unum-os/unum/internal/fs/vfs"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/proto"
	"github.com/unum-os/unum/internal/site/sites"
)

// A job sees only some of its home's files, and programs skip a file that seems to be missing. So the host reports no path
// beside the job's volumes as absent until the home agrees. If the path exists, the home takes the job back.

// methodAbsent is called on a home: absenceQuery -> absenceReply.
const methodAbsent = "flock.absent"

type absenceQuery struct {
	Job  ids.Job `cbor:"1,keyasint"` // at home
	Copy ids.Job `cbor:"2,keyasint"`
	Path []byte  `cbor:"3,keyasint"`
}

// absenceReply is empty if the path exists and the job is being cancelled.
type absenceReply struct {
	Absent   bool `cbor:"1,keyasint,omitempty"`
	Recalled bool `cbor:"2,keyasint,omitempty"` // the home will ignore this run's result
}

// askAgainMost bounds the pause before a host repeats an absenceQuery.
const askAgainMost = 2 * time.Second

// Visit implements procfs.Visitors.
func (s *Service) Visit(ctx context.Context, job ids.Job) (_ *proto.Visit, uid uint32, _ error) {
	encoded, err := s.cfg.State.View().Launch(job)
	for errs.Has(err, errs.NotFound) { // a restarted daemon may not have applied the submission again yet
		if s.cfg.State.Sync(ctx) == nil {
			encoded, err = s.cfg.State.View().Launch(job)
			break
		}
		if !clock.Sleep(ctx, pollEvery) {
			return nil, 0, errs.Interrupted.Err()
		}
	}
	var l proto.Launch
	if err = cmp.Or(err, wire.Unmarshal(encoded, &l)); err != nil {
		return nil, 0, err
	}
	if l.Visit() == nil {
		return nil, 0, errs.NotFound.Err()
	}
	return l.Visit(), l.UID, nil
}

// VisitorOf implements procfs.Visitors.
func (s *Service) VisitorOf(ctx context.Context, req vfs.Request) (ids.Job, error) {
	all := s.cfg.Files.Authors()
	caller := all.Of(req.Pid)
	for wanted := clock.Now(); caller != authors.Outside && caller.Job() == nil; {
		if _, err := all.Running(); err == nil { // a restarted daemon first has to find its jobs
			break
		}
		if ctx.Err() == nil {
			wanted = clock.Now()
		}
		if clock.Now().Sub(wanted) > callLimit || !clock.Sleep(req.Connection(), pollEvery) { // the job may outlive a killed caller
			return 0, errs.Interrupted.Err()
		}
	}
	if job := caller.Job(); job != nil && job.Visitor {
		return job.ID, nil
	}
	return 0, nil
}

// AwaitAbsence implements procfs.Visitors. It has no time limit, because a program would take an error for an absence.
func (s *Service) AwaitAbsence(ctx context.Context, req vfs.Request, job ids.Job, file string) error {
	sub, err := s.cfg.State.View().Submission(job)
	if err != nil || sub.Request.Visitor == nil {
		return errs.Stale.Err()
	}
	ask := func(ctx context.Context) (r absenceReply, answered bool) {
		from := sub.Request.Visitor
		answered = s.call(ctx, from.Link, methodAbsent, absenceQuery{from.Job, job, []byte(file)}, &r) == nil
		if r.Recalled { // during a grace period, a script could act on the failed lookup
			_ = s.cfg.Home.Kill(ctx, job, int(syscall.SIGKILL), sub.UID) // the home's next poll stops it too
		}
		return r, answered
	}
	for pause := backoff.New(pollEvery, askAgainMost); ctx.Err() == nil; pause.Wait(ctx) {
		if r, _ := ask(ctx); r.Absent {
			return nil
		}
	}
	if req.Abandoned() { // the rest of the job may go on, as after timeout(1), so its result still depends on the answer
		ctx, cancel := context.WithTimeout(req.Connection(), callLimit)
		defer cancel()
		last, cancelLast := context.WithTimeout(ctx, askAgainMost)
		defer cancelLast()
		if _, answered := ask(last); !answered {
			err = s.cancel(ctx, &sub, "it gave up a lookup that its own site had not answered")
			err = cmp.Or(err, s.cfg.Home.Kill(ctx, job, int(syscall.SIGKILL), sub.UID)) // if uncancelled, it fails instead of running again
		}
	}
	return cmp.Or(err, errs.Interrupted.Err())
}

func (s *Service) serveAbsent(ctx context.Context, from *sites.Link, q *absenceQuery) (absenceReply, error) {
	ctx, cancel := context.WithTimeout(ctx, filesLimit)
	defer cancel()
	task := func() (a queuestate.Active, there bool) {
		a, _ = s.cfg.State.View().Task(q.Job)
		return a, a.Away != nil && a.Away.Link == from.ID() && a.Away.Job == q.Copy
	}
	if _, there := task(); !there {
		return absenceReply{}, errs.NotFound.Err()
	}
	file := path.Clean(string(q.Path))
	absent, err := s.absent(ctx, from, file)
	a, there := task() // the lookup may have taken seconds
	switch {
	case there && absent: // also for a cancelled job, which may be cleaning up
		return absenceReply{Absent: true}, nil
	case !there || a.Want != queuestate.Run:
		return absenceReply{Recalled: there && a.Want == queuestate.Requeue}, nil
	case err != nil: // its text may name files
		return absenceReply{}, errs.Unavailable.Err()
	}
	why := fmt.Errorf("it needs a path in %.100q that it would not see", topOf(file))
	s.recalled.Store(a.Submission, why)
	_, err = s.cfg.State.Do(ctx, state.QueueCommand(queuestate.Command{Change: &queuestate.Change{
		Op: queuestate.OpRequeue, Job: a.Job, By: a.Record.Spec.UID, Why: why.Error()}}))
	return absenceReply{Recalled: err == nil}, err
}

// absent reports whether a path is known not to exist. A site learns this only in the directories above its volumes.
func (s *Service) absent(ctx context.Context, to *sites.Link, file string) (bool, error) {
	if name := path.Base(file); !strings.HasPrefix(file, jobapi.Tree) || name == meta.ProcName || name == snapshot.Name {
		return false, nil
	}
	for id := range to.Writable {
		if _, err := s.cfg.Sites.Usable(to, id); err != nil {
			continue
		}
		at, err := s.cfg.Files.Path(ctx, id.Root(), s.cfg.Catalog.MountEntry)
		if errs.Has(err, errs.NotFound) {
			continue
		} else if err != nil {
			return false, err
		}
		if within(path.Dir(file), path.Dir(path.Join(jobapi.Tree, at))) {
			_, err := s.cfg.Files.Dir(ctx, strings.TrimPrefix(file, jobapi.Tree))
			if errs.Has(err, errs.Timeout) || ctx.Err() != nil { // the host asks again
				return false, cmp.Or(err, ctx.Err())
			}
			return errs.Has(err, errs.NotFound), nil
		}
	}
	return false, nil
}

// forgetRecalls drops the submissions that have ended.
func (s *Service) forgetRecalls() {
	for id := range s.recalled.Range {
		if sub, err := s.cfg.State.View().Submission(id.(ids.Job)); err != nil || sub.Finished() {
			s.recalled.Delete(id)
		}
	}
}
