package checkpoint

import (
	"cmp"
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/fs/inproc"
	"github.com/unum-os/unum/internal/job/checkpoint/pagestore"
	"github.com/unum-os/unum/internal/job/jobdir"
	"github.com/unum-os/unum/internal/job/logs"
	"github.com/unum-os/unum/internal/job/migrate"
	"github.com/unum-os/unum/internal/job/migrate/criu"
	"github.com/unum-os/unum/internal/job/migrate/inspect"
	"github.com/unum-os/unum/internal/job/proto"
)

// The job's node makes a checkpoint in these steps:
//
//	new log ─► [frozen] images; changes now go to both logs [running] ─► pages ─► manifest; the old log is removed

// MethodSave asks a job's node for a checkpoint: Request -> Response.
const MethodSave = "job.checkpoint"

const (
	// MinEvery is the least time from one checkpoint of a job to the next.
	MinEvery = time.Second
	// saveAgain is how soon a checkpoint that has failed is tried again, unless they are more often.
	saveAgain = 30 * time.Second
	// maxSaved is how many checkpoints of a job are kept up at a time: what it changes is noted for each.
	maxSaved = 7
	// tidyLimit bounds the removal of a checkpoint, or of a part of one.
	tidyLimit = 10 * time.Second

	// outputImage is with what the names of images begin that are pieces of the job's output.
	outputImage = "output/"
)

// Request asks a job's node for a checkpoint.
type Request struct {
	Job ids.Job   `cbor:"1,keyasint"`
	UID uint32    `cbor:"2,keyasint"`           // who asks
	Dir ids.Inode `cbor:"3,keyasint,omitempty"` // in which he may write; 0: the usual one
}

// Response is the answer to a Request.
type Response struct {
	Dir      ids.Inode     `cbor:"1,keyasint"`
	Freeze   time.Duration `cbor:"2,keyasint"`
	Warnings []string      `cbor:"3,keyasint,omitempty"`
}

func (m *Service) handleSave(ctx context.Context, from ids.Node, req, data []byte) (any, []byte, error) {
	var r Request
	if err := wire.Unmarshal(req, &r); err != nil {
		return nil, nil, err
	}
	j, err := m.cfg.Running(r.Job, r.UID)
	if err != nil {
		return nil, nil, err
	}
	resp, err := m.save(ctx, j, r.Dir, true, nil)
	if err != nil {
		return nil, nil, err
	}
	if why, known := m.stranded(ctx, fitsRequest{Dir: resp.Dir}); known && why != "" {
		resp.Warnings = []string{"no other node could restore this checkpoint: " + why}
	}
	return resp, nil, nil
}

// SavePeriodically makes the checkpoints that a job has asked for, until it leaves this node.
func (m *Service) SavePeriodically(j Job) {
	r := j.Record()
	every := time.Duration(r.Local.Every)
	wait := every
	if r.Local.Saved != 0 { // it has moved, or is an earlier daemon's
		wait = min(every, max(time.Unix(0, r.Local.Saved).Add(every).Sub(m.cfg.Clock.Wall()), MinEvery))
	}
	for {
		select {
		case <-j.Left():
			return
		case <-time.After(wait):
		}
		made, err := m.save(context.Background(), j, 0, false, nil)
		if wait = every; err == nil {
			m.noteStranded(j, made.Dir)
			continue
		}
		if wait = min(every, saveAgain); errs.Has(err, errs.Stale) || errors.Is(err, migrate.ErrSuspended) || ended(j) {
			continue
		}
		why := errs.Line(err)
		why = why[:min(len(why), proto.MaxReason)]
		var news bool
		j.Update(func(r *jobstate.Job) { news, r.Local.Unsaved = r.Local.Unsaved == "", why })
		if news {
			m.cfg.Log.Warn("cannot checkpoint job", "job", r.ID, "err", err)
		}
	}
}

// SaveLast makes a job's default checkpoint and keeps the job frozen until that is complete. It then calls end, which
// may kill the job: a restore has nothing to roll back then. Class Stale: try again later.
func (m *Service) SaveLast(ctx context.Context, j Job, end func()) error {
	_, err := m.save(ctx, j, 0, false, end)
	return err
}

// saving is a checkpoint that is being made.
type saving struct {
	m        *Service
	j        Job
	id       ids.Job
	dump     *migrate.Dump
	store    *Store
	portrait Description
	writers  []*pagestore.Writer
	output   []outputPiece
}

// outputPiece is a file of the job's output as it was while that stood still: it grows only at its end.
type outputPiece struct {
	*os.File
	size int64
}

// save makes a checkpoint in a directory, or with 0 in the default one. Once begun, it outlasts wait. Class Stale:
// try again later. For end, which may be nil, see SaveLast.
func (m *Service) save(wait context.Context, j Job, dir ids.Inode, asked bool, end func()) (resp Response, err error) {
	ctx, done, err := m.beginSave(wait, j)
	if err != nil {
		return resp, err
	}
	defer done()
	s := &saving{m: m, j: j, id: j.Launch().Job, store: m.cfg.Store, dump: m.cfg.Migrate.NewDump(j, m.cfg.Store.copyFile)}
	defer s.close()
	p, err := s.dump.Look(ctx)
	if err != nil {
		return resp, err
	}
	if err := s.dump.Reserve(ctx); err != nil {
		return resp, cmp.Or(context.Cause(ctx), err)
	}
	s.portrait.Was = *p
	dirs := []ids.Inode{dir}
	if dir == 0 || p.Record.Local.Every > 0 { // it goes on from the usual one, so that has to be the latest
		_, usual, err := s.store.defaultDir(ctx, p.Record.Spec.UID, p.GID, s.id, true)
		if err != nil {
			return resp, err
		}
		dirs = slices.Compact([]ids.Inode{usual, cmp.Or(dir, usual)})
	}
	logs, err := s.begin(ctx, dirs)
	if err != nil {
		return resp, err
	}
	made, number := m.cfg.Clock.Wall(), max(p.Record.Local.Saves, s.writers[0].Last())+1 // a new daemon has not counted
	frozen := time.Now()
	if err = s.freeze(ctx, logs); end == nil {
		s.dump.Thaw()
	} else {
		defer s.dump.Thaw()
	}
	resp = Response{Dir: dirs[len(dirs)-1], Freeze: time.Since(frozen)}
	for i, w := range s.writers {
		if err == nil {
			err = s.write(ctx, w, &pagestore.Manifest{UID: p.Record.Spec.UID, Number: number, Time: made.UnixNano(), Node: m.cfg.Self,
				Asked: asked && dirs[i] == resp.Dir, State: s.portrait.encode()})
		}
	}
	if err != nil {
		return resp, cmp.Or(context.Cause(ctx), err)
	}
	if j.Launch().From != nil && p.Record.Local.Every > 0 {
		m.dropSource(j.Launch())
	}
	m.freezes.Observe(resp.Freeze.Seconds())
	j.Update(func(r *jobstate.Job) { r.Local.Saves, r.Local.Saved, r.Local.Unsaved = number, made.UnixNano(), "" })
	if end != nil {
		end()
	}
	return resp, nil
}

// begin makes the new logs, and returns them with those of the checkpoints that the job has.
func (s *saving) begin(ctx context.Context, dirs []ids.Inode) (logs []ids.Inode, err error) {
	for _, log := range s.store.Logs(s.id) {
		if _, err := s.store.Files.Stat(ctx, log); !errs.Has(err, errs.NotFound) {
			logs = append(logs, log)
		}
	}
	staying := slices.Clone(logs)
	for _, dir := range dirs {
		w, err := pagestore.Begin(ctx, s.store.Files, dir, s.id)
		if err != nil {
			return nil, err
		}
		s.writers, logs = append(s.writers, w), append(logs, w.Log)
		staying = slices.DeleteFunc(staying, w.Replaces)
		if len(staying) >= maxSaved {
			return nil, errs.E(errs.TooLarge, "", "", "the job has reached the limit of %d checkpoints: reuse the directory of one, or remove one", len(staying))
		}
		if err := s.store.Undo.Relate(ctx, w.Log, staying); err != nil {
			return nil, err
		}
		staying = append(staying, w.Log)
	}
	return logs, nil
}

// freeze has the job stand still and takes all of it, and sees that what it changes from then on is noted in logs.
func (s *saving) freeze(ctx context.Context, logs []ids.Inode) error {
	j, st := s.j, &s.portrait
	p, err := s.dump.Take(ctx, false)
	if err != nil {
		return err
	}
	if s.dump.Forked() { // what a node must have free for the restore
		if st.Was.Holds.Memory, err = s.dump.Images().Footprint(); err != nil {
			return err
		}
	}
	s.m.cfg.Migrate.Reach(migrate.StepDumped)
	for i := range p.Locks {
		p.Locks[i].Session, p.Locks[i].Owner = 0, 0 // nobody will have them then
	}
	st.Pack = *p
	for _, f := range p.Holds.Files {
		if f.Place == inspect.Tree && f.Write {
			err = errors.Join(err, s.store.Files.Flush(ctx, inproc.Numbered(f.Ino)))
		}
	}
	for _, w := range s.writers {
		err = errors.Join(err, s.store.hold(ctx, w.Log, &p.Holds))
	}
	if err = errors.Join(err, s.openOutput(), s.store.Follow(s.id, j.Task().PID(), logs, &p.Holds)); err == nil && !s.dump.Frozen() { // else the job may have run meanwhile
		err = criu.ErrDied
	}
	return err
}

// openOutput keeps what the job has printed so far.
func (s *saving) openOutput() error {
	dir := jobdir.Path(s.m.cfg.Dir, s.id)
	names, err := logs.Pieces(dir)
	for _, name := range names {
		f, err := os.Open(filepath.Join(dir, name))
		if err != nil {
			return err
		}
		size, err := f.Seek(0, io.SeekEnd)
		if s.output = append(s.output, outputPiece{f, size}); err != nil {
			return err
		}
	}
	for i, name := range logs.Streams {
		if r := logs.NewReader(dir, name, 0); err == nil {
			s.portrait.Output[i], err = r.End()
			r.Close()
		}
	}
	s.portrait.Pack.Output = names
	return err
}

// write puts the images into the tree, while the job runs.
func (s *saving) write(ctx context.Context, w *pagestore.Writer, m *pagestore.Manifest) error {
	names, err := s.dump.Images().Names()
	if err != nil {
		return err
	}
	for _, name := range names {
		f, err := os.Open(s.dump.Images().Path(name))
		if err != nil {
			return err
		}
		size, err := f.Seek(0, io.SeekEnd)
		if err == nil {
			err = w.Add(ctx, name, f, size)
		}
		if f.Close(); err != nil {
			return err
		}
	}
	for _, p := range s.output {
		if err := w.Add(ctx, outputImage+filepath.Base(p.Name()), p, p.size); err != nil {
			return err
		}
	}
	s.m.cfg.Migrate.Reach(migrate.StepWritten)
	return w.Commit(ctx, m, s.j.Flush)
}

func (s *saving) close() {
	ctx, cancel := context.WithTimeout(context.Background(), tidyLimit)
	defer cancel()
	s.dump.Close()
	for _, w := range s.writers {
		w.Abort(ctx)
	}
	for _, p := range s.output {
		p.Close()
	}
}

// copyFile is a migrate.CopyFunc.
func (s *Store) copyFile(ctx context.Context, w io.Writer, stIno uint64) error {
	files, ino := s.Files, inproc.Numbered(stIno)
	if err := files.Flush(ctx, ino); err != nil {
		return err
	}
	buf := make([]byte, migrate.PieceSize)
	for at := int64(0); ; at += migrate.PieceSize {
		n, err := files.ReadAt(ctx, ino, buf, at)
		if err == nil {
			_, err = w.Write(buf[:n])
		}
		if err != nil || n < migrate.PieceSize {
			return err
		}
	}
}

// DropDefault removes a finished job's default checkpoint if that is useless: the job has succeeded without being
// told to end, or had only just started.
func (m *Service) DropDefault(r jobstate.Job, signalled bool) {
	if r.Local.Every == 0 || m.cfg.Store == nil || r.Node != m.cfg.Self || r.State != jobstate.Exited && r.State != jobstate.Killed {
		return
	}
	if err := m.cfg.Store.drop(r.Spec.UID, r.ID, func(ctx context.Context, c *pagestore.Checkpoint) error {
		if c.Job != r.ID || c.Number > 0 && (r.ExitCode() != 0 || signalled) {
			return errNeeded
		}
		return commitEnd(ctx, m.cfg.Registry, r)
	}); err != nil {
		m.cfg.Log.Warn("cannot remove the checkpoint of a finished job", "job", r.ID, "err", err)
	}
}

// commitEnd returns nil once the cluster state has a job's end, so that the job cannot run again.
func commitEnd(ctx context.Context, registry proto.Registry, r jobstate.Job) error {
	err := registry.Commit(ctx, r)
	if !errs.Has(err, errs.Stale) && (err != nil || !r.Local.Queued) {
		return err
	}
	now, err := registry.Get(ctx, r.ID)
	switch {
	case err != nil:
		return err
	case r.Local.Queued && now.State.Finished(): // the queue may run it again even after an exit
		return nil
	case now.Incarnation == r.Incarnation && now.State == r.State && now.ExitCode() == r.ExitCode():
		return nil // a checkpoint that completes after the exit changes r, which is then refused
	}
	return errNeeded
}

// dropSource removes the usual checkpoint of the job for which this one goes on, when it has one of its own: its log would grow
// for as long as this one runs.
func (m *Service) dropSource(l *proto.Launch) {
	if err := m.cfg.Store.drop(l.UID, l.From.Job, func(_ context.Context, c *pagestore.Checkpoint) error {
		if c.Job != l.Job {
			return errNeeded
		}
		return nil
	}); err != nil {
		m.cfg.Log.Warn("cannot remove the checkpoint from which a job was restored", "job", l.Job, "err", err)
	}
}

// beginSave waits until no other checkpoint of the job is in progress, and keeps migrations away until done is
// called. The context ends with the job or the daemon.
func (m *Service) beginSave(wait context.Context, j Job) (ctx context.Context, done func(), err error) {
	end := j.Handover().BeginCheckpoint(wait)
	if end == nil {
		return nil, nil, wait.Err()
	}
	ctx, release, serving := j.Hold()
	done = func() {
		if end(); serving {
			release()
		}
	}
	switch status, r := j.Handover().Status(), j.Record(); {
	case m.cfg.Store == nil:
		err = ErrNoStore
	case j.Live() != nil:
		err = errs.E(errs.NotSupported, "", "", "a virtual machine has no checkpoints")
	case j.Task() == nil:
		err = migrate.ErrDriver
	case r.Local.InTransaction:
		err = migrate.ErrTransaction
	case r.Local.HasSecrets:
		err = migrate.ErrSecrets
	case r.Local.Immobile != "":
		err = errs.E(errs.NotSupported, "", "", "%s", r.Local.Immobile)
	case !r.Spec.Detached:
		err = errs.E(errs.NotSupported, "", "", "it is not detached, so its input and output could not be restored").WithRemedy("unum run --detach")
	case !serving:
		err = errs.E(errs.Stale, "", "", "node %v is not ready for jobs", m.cfg.Self)
	case status != "":
		err = errs.E(errs.Stale, "", "", "%s", status)
	case r.State != jobstate.Running || r.Node != m.cfg.Self || !j.Started():
		err = errs.E(errs.Stale, "", "", "the job is not currently running")
	case j.Suspended():
		err = migrate.ErrSuspended
	}
	if err != nil {
		done()
		return nil, nil, err
	}
	return ctx, done, nil
}

// ended reports whether a job's processes have ended.
func ended(j Job) bool {
	if task := j.Task(); task != nil {
		select {
		case <-task.Done():
			return true
		default:
		}
	}
	return false
}

// Unfollow stops recording the changes of a job that has ended or moved.
func (m *Service) Unfollow(j Job) {
	if m.cfg.Store != nil {
		j.Handover().AwaitCheckpoint(context.Background())
		m.cfg.Store.Undo.Unfollow(j.Launch().Job)
	}
}
