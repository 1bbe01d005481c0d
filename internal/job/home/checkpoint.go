package home

import (
	"cmp"
	"context"
	"fmt"
	"path/filepath"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/fs/inproc"
	"github.com/unum-os/unum/internal/job/checkpoint"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/migrate"
	"github.com/unum-os/unum/internal/job/proto"
)

// Save makes a checkpoint of a job in the directory at path, which is made if it is not there; "" is the usual one.
func (h *Home) Save(ctx context.Context, who inproc.Who, id ids.Job, path string) (c checkpoint.Info, err error) {
	defer func() { err = errs.Wrap(err, fmt.Sprintf("cannot checkpoint job %d", id), "") }()
	s := h.cfg.Shelf
	if s == nil {
		return c, checkpoint.ErrNoStore
	}
	ctx, cancel := context.WithTimeout(ctx, migrateLimit)
	defer cancel()
	req := checkpoint.Request{Job: id, UID: h.actingOn(ctx, id, who.UID, who.Also)}
	if path != "" {
		if req.Dir, err = s.Dir(ctx, who, path, checkpoint.MayWrite); errs.Has(err, errs.NotFound) {
			var above ids.Inode
			if above, err = s.Dir(ctx, who, filepath.Dir(path), checkpoint.MayWrite); err != nil {
				return c, err
			}
			a, merr := s.Files.Mkdir(ctx, above, filepath.Base(path), 0o700, who.UID, who.GID)
			if req.Dir, err = a.Ino, errs.Wrap(merr, "make", path); err == nil {
				defer func() {
					if err != nil {
						s.Files.Remove(ctx, above, filepath.Base(path)) // if it is empty
					}
				}()
			}
		}
		if err == nil {
			err = s.Settle(ctx) // the job's node asks for it by its number
		}
		if err != nil {
			return c, err
		}
	}
	var resp checkpoint.Response
	err = h.at(ctx, id, func(rec *jobstate.Job) error {
		if rec.State != jobstate.Running {
			return errs.E(errs.NotFound, "", "", "the job is %v", rec.State)
		}
		_, err := h.cfg.RPC.Call(ctx, rec.Node, checkpoint.MethodSave, req, nil, &resp)
		return err
	})
	if err != nil {
		return c, err
	}
	made, err := s.Open(ctx, resp.Dir)
	if err != nil {
		return c, err
	}
	if path == "" {
		path = s.DefaultPath(made.UID, id)
	}
	c = checkpoint.Describe(made, path)
	c.Freeze, c.Warnings = resp.Freeze, resp.Warnings
	return c, nil
}

// Restore has a new, detached job go on from a checkpoint, on the node named or the cheapest. With force it does so
// whatever others have seen of the old one's files since. The warnings say how the restore may change the job's result.
func (h *Home) Restore(ctx context.Context, who inproc.Who, n checkpoint.Named, on string, force bool) (_ proto.JobInfo, warnings []string, _ error) {
	c, dir, err := h.cfg.Shelf.Find(ctx, who, &n, checkpoint.MayWrite)
	if err == nil {
		err = errs.Wrap(h.restorable(ctx, c, force), "", n.Path)
	}
	if err != nil {
		return proto.JobInfo{}, nil, err
	}
	was := &c.Was.Record
	r := &run{h: h, l: c.Was.Launch(), tell: func(jobapi.Event) {}, ask: &jobapi.Ask{Detach: true, On: on, Restart: was.Spec.Restart && was.Local.Every > 0}}
	r.processor = proto.ProcessorOf(was.Local.Wants)
	if w := was.Local.Wants; w != nil && on == "" {
		r.ask.CPUs, r.ask.Memory, r.ask.Labels = w.CPUs, w.Memory, w.Labels
		for _, not := range w.NotOn {
			if _, err := h.cfg.Resolve(not.ExactName()); err == nil {
				r.ask.NotOn = append(r.ask.NotOn, not.ExactName())
			}
		}
	}
	l := &r.l
	l.Root = was.Local.Root
	l.Incarnation, l.Name, l.Every, l.Pinned, l.Memory, l.From = 1, was.Spec.Name, was.Local.Every, on != "", uint64(max(c.Pack.Holds.Memory, 0)), &proto.Origin{Dir: dir, Job: was.ID}
	if force {
		l.From.Force = &who
	}
	if l.Program.Argv = jobstate.CutArgv(was.Spec.Argv, proto.KeptArgv); who.UID == l.UID || slices.Contains(who.Also, l.UID) {
		l.Groups = who.Groups
	}
	h.restoredAt(l)
	if l.Job, err = h.cfg.Registry.NewID(ctx); err != nil {
		return proto.JobInfo{}, nil, errs.Wrap(err, "allocate a job ID", "")
	}
	stated := cmp.Or(was.Local.Wants, &jobstate.Demand{})
	if ev := r.start(ctx, stated.CPUs, stated.Memory); ev.Ended {
		return proto.JobInfo{}, nil, errs.E(errs.Busy, "", n.Path, "%s", ev.Text)
	}
	warnings, _ = c.Risks().At(migrate.DeviceAt(ctx, h.cfg.RPC, r.node))
	return h.told(ctx, jobstate.Job{ID: l.Job, Node: r.node, State: jobstate.Running}), warnings, nil
}

// restorable refuses early what the node that restores would.
func (h *Home) restorable(ctx context.Context, c checkpoint.Saved, force bool) error {
	// Job also asks the job's node, from which unum wait hears of the end before the cluster state has it.
	if j, err := h.Job(ctx, c.Job); err == nil && !j.Record.State.Finished() {
		return checkpoint.ErrRuns(&j.Record)
	}
	if c.Description == nil {
		return errs.E(errs.NotFound, "", "", "job %d had only just started and has no checkpoint: run its command again", c.Job)
	}
	since, err := h.cfg.Shelf.Since(ctx, c)
	switch {
	case err != nil:
		return err
	case since.Gone != "":
		return errs.E(errs.NotFound, "", "", "%s", since.Gone).WithRemedy("restore the file under that name")
	case since.Doubt != "" && !force:
		return errs.E(errs.Busy, "", "", "%s%s", since.Doubt, checkpoint.ForceHint)
	}
	return h.cfg.Shelf.Settle(ctx) // it may be a copy that was just made, and other nodes ask for it by its number
}

// told returns a job as its node tells it, also if it has ended; else as the record does.
func (h *Home) told(ctx context.Context, rec jobstate.Job) proto.JobInfo {
	ctx, cancel := context.WithTimeout(ctx, proto.AskTimeout)
	defer cancel()
	var list proto.ListResp
	if _, err := h.cfg.RPC.Call(ctx, rec.Node, proto.MethodList, proto.ListReq{Job: rec.ID}, nil, &list); err == nil && len(list.Jobs) > 0 && list.Jobs[0].Record.Incarnation >= rec.Incarnation {
		return list.Jobs[0]
	}
	return proto.JobInfo{Record: rec}
}

// saves says in whole sentences what there is to say of a job's checkpoints.
func (h *Home) saves(r *jobstate.Job) (text string) {
	ago := func(at int64) time.Duration { return h.cfg.Clock.Wall().Sub(time.Unix(0, at)).Round(time.Second) }
	if r.Local.Resumed != nil {
		text = fmt.Sprintf("job %d %s.\n", r.ID, r.Local.Resumed)
	}
	if r.Local.Saves > 0 && !r.State.Finished() {
		text += fmt.Sprintf("checkpoint %d of job %d was made %v ago.\n", r.Local.Saves, r.ID, ago(r.Local.Saved))
	}
	if r.Local.Every > 0 && r.State == jobstate.Killed && r.Text != "" {
		text += fmt.Sprintf("job %d has ended: %s.\n", r.ID, r.Text)
	}
	if r.Local.Stranded != "" && !r.State.Finished() {
		text += fmt.Sprintf("no other node could resume job %d from that checkpoint: %s.\n", r.ID, r.Local.Stranded)
	}
	if r.Local.Unsaved != "" {
		text += fmt.Sprintf("job %d cannot be checkpointed: %s.\n", r.ID, r.Local.Unsaved)
	}
	return text
}
