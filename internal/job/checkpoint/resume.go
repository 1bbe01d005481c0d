package checkpoint

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/fs/inproc"
	"github.com/unum-os/unum/internal/fs/rollback"
	"github.com/unum-os/unum/internal/job/checkpoint/pagestore"
	"github.com/unum-os/unum/internal/job/driver"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/jobdir"
	"github.com/unum-os/unum/internal/job/migrate"
	"github.com/unum-os/unum/internal/job/migrate/inspect"
	"github.com/unum-os/unum/internal/job/proto"
)

// A job resumes from a checkpoint after the loss of its node, or as a new job on request:
//
//	read and check ─► [the cluster state records it here] ─► roll back files ─► new log ─► restore
//
// A job with periodic checkpoints gets one without images when it first starts, so that its files are rolled back
// even if it must restart from the beginning.

// goneLimit is how long a restore waits until the node of a lost job surely writes no more.
const goneLimit = 30 * time.Second

// Resumption starts a job that has a checkpoint. Its steps are Load and Start.
type Resumption struct {
	m       *Service
	j       Job
	l       *proto.Launch
	from    Saved
	fresh   bool             // the job has no checkpoint yet, so Load makes from
	restore *migrate.Restore // nil if from has no images
}

// NewResumption returns a Resumption that must be closed.
func (m *Service) NewResumption(j Job) *Resumption { return &Resumption{m: m, j: j, l: j.Launch()} }

// Close releases the images.
func (r *Resumption) Close() {
	if r.restore != nil {
		r.restore.Close()
	}
}

// Start rolls back the job's files and restores its processes, once the cluster state says that it runs here. If
// the checkpoint has no images, it calls start instead, with the undo log. It returns nil or the job's end.
func (r *Resumption) Start(ctx context.Context, start func(undo ...ids.Inode) *proto.Ending) *proto.Ending {
	if !r.fresh {
		if err := r.rollBack(ctx); err != nil {
			return r.Failed(err)
		}
	}
	if r.restore == nil {
		return start(r.from.Log)
	}
	r.from.Pack.Logs = []ids.Inode{r.from.Log}
	var end *proto.Ending
	r.restore.Run(ctx, &r.from.Pack, func(err error) { end = r.Failed(err) })
	return end
}

// source returns the checkpoint that a job is to go on from: its own latest, else the one that it was restored from.
func (m *Service) source(ctx context.Context, l *proto.Launch) (c Saved, err error) {
	s := m.cfg.Store
	if s == nil {
		return c, ErrNoStore
	}
	if l.Every > 0 && l.Incarnation > 1 {
		var dir ids.Inode
		if _, dir, err = s.defaultDir(ctx, l.UID, l.GID, l.Job, false); err == nil {
			c, err = s.Open(ctx, dir)
		}
		if err == nil && c.Job != l.Job {
			err = errs.E(errs.NotFound, "", "", "the checkpoint belongs to another job")
		}
	}
	if l.From != nil && (l.Incarnation == 1 || errs.Has(err, errs.NotFound)) {
		c, err = s.Open(ctx, l.From.Dir)
	}
	switch {
	case errs.Has(err, errs.NotFound):
		err = errs.E(errs.NotFound, "", "", "its checkpoint has been removed")
	case err == nil && (c.UID != l.UID || c.Number == 0 && c.Job != l.Job):
		err = errs.E(errs.Permission, "", "", "the checkpoint has been replaced by another")
	}
	return c, err
}

// neverSaved reports whether an error of source only means that a queued job has yet to start: its earlier
// incarnations may have ended before that.
func neverSaved(l *proto.Launch, err error) bool {
	return l.Batch != nil && l.From == nil && errs.Has(err, errs.NotFound)
}

// Fits returns nil if a job that has or will have a checkpoint can run on this node, and otherwise why not. With
// decided, no other check is needed.
func (m *Service) Fits(l *proto.Launch) (e *proto.Ending, decided bool) {
	ctx, cancel := m.cfg.Patiently(context.Background(), driver.StartTimeout)
	defer cancel()
	var c Saved
	var err error
	if l.Incarnation > 1 || l.From != nil {
		if c, err = m.source(ctx, l); neverSaved(l, err) {
			c, err = Saved{}, nil
		} else if err != nil && !transient(err) {
			return nil, true // whoever gets the job ends it, and says why
		}
	}
	switch {
	case err != nil:
	case c.Description != nil:
		if err = m.cfg.Migrate.Fits(ctx, &c.Was, !l.Pinned); err == nil {
			err = m.recoversElsewhere(ctx, l, c.Description)
		}
	default:
		err = m.cfg.Migrate.Usable(ctx)
	}
	if err != nil {
		return &proto.Ending{Code: jobapi.CodeFailed, Text: fmt.Sprintf("node %v: %s", m.cfg.Self, errs.Line(err)), Lacks: !l.Pinned}, true
	}
	return nil, c.Description != nil
}

// transient reports whether a failure may not recur at another time or on another node.
func transient(err error) bool {
	switch errs.ClassOf(err) {
	case errs.Stale, errs.Interrupted, errs.IO, errs.NoSpace, errs.Quota, errs.NotSupported:
		return true
	}
	return errs.Transient(err)
}

// Load reads and checks the checkpoint before the job is recorded on this node. The job's directory exists.
func (r *Resumption) Load(ctx context.Context) (err error) {
	j, m := r.j, r.m
	if r.l.From == nil && r.l.Incarnation == 1 {
		return r.begin(ctx)
	}
	if r.from, err = m.source(ctx, r.l); neverSaved(r.l, err) {
		return r.begin(ctx)
	} else if err != nil {
		return err
	}
	c := r.from
	resumed := &jobstate.Resumed{Number: c.Number, Time: c.Time, Node: m.cfg.Self}
	if c.Description != nil {
		if err := m.mayRecover(r.l, c.Description); err != nil {
			return err
		}
		if r.restore, err = m.cfg.Migrate.NewRestore(ctx, j, &c.Was); err != nil {
			return err
		}
		dir := jobdir.Path(m.cfg.Dir, r.l.Job)
		for i := range c.Images {
			name, isOutput := strings.CutPrefix(c.Images[i].Name, outputImage)
			to := r.restore.Writer(name, isOutput)
			if _, err = to.Write(nil); err == nil { // it may be empty
				err = c.Copy(ctx, to, &c.Images[i])
			}
			if err != nil {
				return err
			}
		}
		if err := migrate.KeepOnly(dir, c.Pack.Output); err != nil {
			return err
		}
		resumed.Output = c.Output
	}
	j.Update(func(r *jobstate.Job) {
		if r.Local.Saves, r.Local.Saved, r.Local.Resumed = c.Number, c.Time, resumed; c.Description != nil {
			r.Steps, r.Local.Parts.Starved = c.Was.Record.Steps, c.Was.Record.Local.Parts.Starved
		}
	})
	return nil
}

// begin makes the checkpoint that stands for a job's beginning.
func (r *Resumption) begin(ctx context.Context) error {
	l, s := r.l, r.m.cfg.Store
	if r.fresh = true; s == nil {
		return ErrNoStore
	}
	if err := r.m.cfg.Migrate.Usable(ctx); err != nil {
		return err
	}
	_, dir, err := s.defaultDir(ctx, l.UID, l.GID, l.Job, true)
	if err != nil {
		return err
	}
	w, err := pagestore.Begin(ctx, s.Files, dir, l.Job)
	if err != nil {
		return err
	}
	defer w.Abort(ctx)
	if err = w.Commit(ctx, &pagestore.Manifest{UID: l.UID, Time: r.m.cfg.Clock.Wall().UnixNano(), Node: r.m.cfg.Self}, r.j.Flush); err == nil {
		r.from, err = s.Open(ctx, dir)
	}
	return err
}

// rollBack restores the job's files to their state at the checkpoint, and makes the checkpoint this job's.
func (r *Resumption) rollBack(ctx context.Context) error {
	j, c, s := r.j, r.from, r.m.cfg.Store
	var force *inproc.Who
	if r.l.From != nil {
		force = r.l.From.Force
	}
	if err := s.claim(ctx, c.Job, r.l.Job, func(id ids.Job) error { return r.m.isOver(ctx, id) }); err != nil {
		return err
	}
	var back rollback.Back
	has, err := c.HasLog(ctx)
	switch {
	case has:
		back, err = s.Undo.PutBack(ctx, c.Log, fmt.Sprintf("job %d wrote this after its checkpoint, and was rolled back", c.Job), force)
	case err == nil && force == nil:
		err = errNoLog
	}
	j.Update(func(r *jobstate.Job) {
		resumed := *r.Local.Resumed
		resumed.Files = back.Files
		r.Local.Resumed = &resumed
	})
	if err == nil {
		err = s.Undo.Remark(ctx, c.Log, back, r.repetition())
	}
	if err != nil {
		return err
	}
	r.m.cfg.Migrate.Reach(migrate.StepPutBack)
	holds := &inspect.Survey{}
	if c.Description != nil {
		if err := r.findFiles(ctx, back.Anew, force != nil); err != nil {
			return err
		}
		c.State, holds = c.encode(), &c.Pack.Holds
	}
	return c.Renew(ctx, r.l.Job, func(log ids.Inode) error { return s.hold(ctx, log, holds) }, j.Flush)
}

// repetition returns the line for an output file that could not be rolled back.
func (r *Resumption) repetition() string {
	from := "from its beginning"
	if r.from.Number > 0 {
		from = "from its checkpoint of " + time.Unix(0, r.from.Time).UTC().Format(time.RFC3339)
	}
	return fmt.Sprintf("unum: job %d runs again %s and repeats its output since then; this file was not rolled back, because others write to it too", r.from.Job, from)
}

// isOver returns nil when an earlier job of a checkpoint neither runs nor writes.
func (m *Service) isOver(ctx context.Context, id ids.Job) error {
	ctx, cancel := context.WithTimeout(ctx, goneLimit)
	defer cancel()
	r, err := m.cfg.Registry.Get(ctx, id)
	// unum wait hears of the end from the job's node, before the cluster state has it.
	for err == nil && !r.State.Finished() && hasEnded(ctx, m.cfg.RPC, &r) {
		time.Sleep(proto.OverRetry)
		r, err = m.cfg.Registry.Get(ctx, id)
	}
	switch {
	case errs.Has(err, errs.NotFound):
		return nil
	case err != nil:
		return err
	case !r.State.Finished():
		return ErrRuns(&r)
	}
	for r.State == jobstate.Lost { // its node may only have been cut off
		c, cancel := context.WithTimeout(ctx, proto.OverTimeout)
		var list proto.ListResp
		_, err := m.cfg.RPC.Call(c, r.Node, proto.MethodList, proto.ListReq{Job: id}, nil, &list)
		cancel()
		c, cancel = context.WithTimeout(ctx, proto.OverTimeout)
		gone := err != nil && m.cfg.Gone(c, r.Node)
		cancel()
		switch {
		case err == nil && len(list.Jobs) > 0 && !list.Jobs[0].Record.State.Finished():
			return ErrRuns(&list.Jobs[0].Record)
		case err == nil, gone:
			return nil
		case ctx.Err() != nil:
			return errs.E(errs.Timeout, "", "", "node %v, which ran job %d, does not answer and may still be writing", r.Node, id)
		}
		time.Sleep(proto.OverRetry)
	}
	return nil
}

// hasEnded reports whether a job's node says that this incarnation has ended there.
func hasEnded(ctx context.Context, ep proto.RPC, r *jobstate.Job) bool {
	ctx, cancel := context.WithTimeout(ctx, proto.AskTimeout)
	defer cancel()
	var list proto.ListResp
	_, err := ep.Call(ctx, r.Node, proto.MethodList, proto.ListReq{Job: r.ID}, nil, &list)
	return err == nil && len(list.Jobs) > 0 && list.Jobs[0].Record.State.Finished() && list.Jobs[0].Record.Incarnation >= r.Incarnation
}

// ErrRuns refuses the restore of a checkpoint whose job has not ended.
func ErrRuns(r *jobstate.Job) error {
	return errs.E(errs.Busy, "", "", "job %d, which this checkpoint belongs to, is still %v", r.ID, r.State).WithRemedy("unum kill %d", r.ID)
}

// findFiles sees that the paths of what the job holds in the tree lead to the same files, or to those that were made
// anew for them. With force others will do, which its user may open.
func (r *Resumption) findFiles(ctx context.Context, anew map[ids.Inode]ids.Inode, force bool) error {
	l, c, s := r.l, r.from, r.m.cfg.Store
	now := map[ids.Inode]ids.Inode{}
	for i := range c.Pack.Holds.Files {
		f := &c.Pack.Holds.Files[i]
		if f.Place != inspect.Tree {
			continue
		}
		path, was := f.SharedPath(), inproc.Numbered(f.Ino)
		a, err := s.walk(ctx, inproc.Who{}, path, 0)
		if err != nil {
			return errs.Wrap(err, "find a file that the job needs", "")
		}
		switch other := a.Ino != was && a.Ino != anew[was]; {
		case other && !force:
			return rollback.Doubt(path + ", which the job has open, has just been replaced")
		case other:
			want := uint32(0)
			if f.Read || f.Mapped {
				want |= mayRead
			}
			if f.Write {
				want |= MayWrite
			}
			if a, err = s.walk(ctx, inproc.Who{UID: l.UID, GID: l.GID, Groups: l.Groups}, path, want); err != nil {
				return errs.Wrap(err, "find a file that the job needs", "")
			}
		}
		now[was], f.Ino = a.Ino, uint64(a.Ino.Shown())
	}
	for i := range c.Pack.Locks {
		if k := &c.Pack.Locks[i]; now[inproc.Numbered(uint64(k.Ino))] != 0 {
			k.Ino = now[inproc.Numbered(uint64(k.Ino))]
		}
	}
	return nil
}

// Failed returns the end of a job that cannot resume here. A job whose node was lost is tried again if that may
// help.
func (r *Resumption) Failed(err error) *proto.Ending {
	rec, why := r.j.Record(), r.j.Killed()
	past, resumed := rec.Past, rec.Local.Resumed
	r.j.Update(func(r *jobstate.Job) { r.Local.Resumed = nil })
	e := &proto.Ending{State: jobstate.Killed, Code: jobapi.CodeFailed, Text: errs.Line(err)}
	var doubt rollback.Doubt
	switch {
	case why != nil:
		return why
	case r.fresh:
		e.Text = fmt.Sprintf("the job cannot be checkpointed on node %v: %s", r.m.cfg.Self, e.Text)
		if r.l.Batch != nil && (transient(err) || r.m.cfg.Stopping()) { // the queue places it again
			e.Code = 0
		}
	case r.l.Incarnation == 1 && errors.As(err, &doubt):
		e.Text += ForceHint
	case r.l.Incarnation == 1:
		e.Text = fmt.Sprintf("node %v: %s", r.m.cfg.Self, e.Text)
	case errors.As(err, &doubt) && r.from.Number > 0:
		e.Text = fmt.Sprintf("%s, and the job does not resume from its checkpoint automatically: %s; unum restore --force %d%s", past, doubt, r.l.Job, forceDoes)
	case errors.As(err, &doubt):
		e.Text = fmt.Sprintf("%s before its first checkpoint, and the job does not restart automatically: %s", past, doubt)
	case transient(err), r.m.cfg.Stopping():
		e.Code, e.Text = 0, fmt.Sprintf("node %v could not restore the job: %s", r.m.cfg.Self, e.Text)
	default:
		e.Text = fmt.Sprintf("%s, and the job cannot resume from its checkpoint: %s", past, e.Text)
	}
	if resumed != nil && resumed.Files > 0 {
		e.Text += fmt.Sprintf(". Its files were already rolled back: unum lost list on node %v has their later content", r.m.cfg.Self)
	}
	return e
}

const (
	forceDoes = " rolls its files back anyway, overwriting what others have written to them"
	ForceHint = "; --force" + forceDoes
)

// Risks returns those of a restore. Checkpoints of release 0502f17 list none, but show them.
func (p *Description) Risks() *inspect.Risks {
	risks := p.Pack.Holds.Risks
	if risks.Device != 0 {
		return &risks
	}
	if len(p.Pack.Locks) > 0 {
		risks.NeedsDevice("it holds file locks")
	}
	for _, f := range p.Pack.Holds.Files {
		if f.Place != inspect.Tree {
			continue
		}
		if risks.Device = f.Device; f.Mapped && f.Write {
			risks.NeedsDevice("it has a shared mapping of " + string(f.Path))
		}
	}
	return &risks
}

func (m *Service) device() uint64 { return inspect.DeviceOf(m.cfg.Mount) }

// mayRecover returns an error if a lost job must not resume from its checkpoint on this node automatically.
func (m *Service) mayRecover(l *proto.Launch, p *Description) error {
	warnings, safe := p.Risks().At(m.device())
	if safe || l.Incarnation == 1 {
		return nil
	}
	// The class is none of those that passing accepts: the job ends, and its checkpoint stays.
	return errs.E(errs.Busy, "", "", "%s; unum restore %d resumes it anyway", strings.Join(warnings, "; "), l.Job)
}

// recoversElsewhere returns the error of mayRecover if another node can recover the job safely. If none
// can, this node takes the job and ends it with that error, so that it does not wait forever.
func (m *Service) recoversElsewhere(ctx context.Context, l *proto.Launch, p *Description) error {
	err, risks := m.mayRecover(l, p), p.Risks()
	if err == nil || len(risks.Always) > 0 || m.cfg.Stores == nil || !slices.Contains(migrate.DevicesAt(ctx, m.cfg.RPC, m.cfg.Stores()), risks.Device) {
		return nil
	}
	return err
}
