package agent

import (
	"cmp"
	"os"
	"path/filepath"
	"sync"

	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/jobdir"
	"github.com/unum-os/unum/internal/job/logs"
)

// metadata is what the next daemon needs to take a job over. A detached job has it in its directory; the shim of an
// attached job keeps it as a note.
type metadata struct {
	j  *job
	mu sync.Mutex // held while the directory's metadata is written
}

// makeDir creates the directory of a detached job with its first files, so that a problem shows before the start.
func (md *metadata) makeDir() error {
	j := md.j
	if err := os.RemoveAll(j.dir); err != nil { // an earlier incarnation's exit status and lease must not count
		return err
	}
	if err := os.MkdirAll(j.dir, 0o700); err != nil {
		return err
	}
	for _, name := range []string{logs.Streams[0], logs.Streams[1], unrecordedFile} {
		if err := os.WriteFile(filepath.Join(j.dir, name), nil, 0o600); err != nil {
			os.RemoveAll(j.dir)
			return err
		}
	}
	j.l.Program.Stdio = [3]uint8{jobapi.Null, jobapi.Pipe, jobapi.Pipe}
	return nil
}

// snapshot returns what the next daemon needs, except for the task's handle. A job that is starting counts as running.
func (md *metadata) snapshot() jobdir.Meta {
	j := md.j
	j.mu.Lock()
	defer j.mu.Unlock()
	deadline, left := j.limit.state()
	mt := jobdir.Meta{Record: j.rec, From: int64(j.from), Until: int64(deadline), Limit: j.l.Timeout, Driver: j.l.Driver, Batch: j.limit.batch(),
		Guest: j.l.Guest, Expired: j.overruled && j.why.Reason == jobstate.OverTime, Left: int64(left), Held: j.suspension.signals().held}
	mt.Record.State = cmp.Or(mt.Record.State, jobstate.Running)
	return mt
}

// write stores what the next daemon needs. md.mu is held.
func (md *metadata) write() error {
	mt := md.snapshot()
	mt.SetHandle(md.j.task.Handle())
	return jobdir.Write(md.j.dir, mt)
}

// save writes the metadata of a detached job.
func (md *metadata) save() error {
	md.mu.Lock()
	defer md.mu.Unlock()
	return md.write()
}

// excludeWrites makes every other write wait until release is called.
func (md *metadata) excludeWrites() (release func()) {
	md.mu.Lock()
	return md.mu.Unlock
}

// saveChange stores a change of a running job's state. After the job's end, the directory may be its successor's.
func (md *metadata) saveChange() {
	j := md.j
	md.mu.Lock()
	defer md.mu.Unlock()
	if j.dir == "" || closed(j.over) {
		return
	}
	if err := md.write(); err != nil {
		j.m.cfg.Log.Warn("cannot update job metadata", "job", j.l.Job, "err", err)
	}
}

// saveOrWarn is supervisor.save for a job that continues even if that fails.
func (md *metadata) saveOrWarn() {
	j := md.j
	if err := j.supervisor.save(); err != nil {
		j.m.cfg.Log.Warn("cannot save job metadata; a restarted daemon will not find this job", "job", j.l.Job, "err", err)
	}
}
