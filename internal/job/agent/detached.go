package agent

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/job/checkpoint"
	"github.com/unum-os/unum/internal/job/driver"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/jobdir"
	"github.com/unum-os/unum/internal/job/logs"
	"github.com/unum-os/unum/internal/job/proto"
	"github.com/unum-os/unum/internal/job/ringbuf"
)

// detachment supervises a detached job, whose output and metadata are in its directory.
type detachment struct {
	j   *job
	set *ringbuf.Set // the task's streams, which are unused
}

func (d *detachment) launch(_, base context.Context, t *proto.Conn, leave func()) {
	begun := make(chan *proto.Ending, 1)
	go func() { // the job does not depend on the connection
		defer leave()
		d.run(base, begun)
	}()
	beat := time.NewTicker(proto.LeaseBeat)
	defer beat.Stop()
	for {
		select {
		case e := <-begun:
			t.Send(d.j.begunAs(e))
			awaitClose(t.Conn)
			d.j.m.drivers[d.j.l.Driver].Prewarm()
			return
		case <-beat.C:
			t.Send(proto.ToHome{Time: int64(clock.Now())}) // a slow start is not silence
		}
	}
}

// run starts the job and supervises it until it or ctx ends. begun receives nil after the start, or why that failed.
func (d *detachment) run(ctx context.Context, begun chan<- *proto.Ending) {
	j := d.j
	if err := j.makeDir(); err != nil {
		text := fmt.Sprintf("node %v cannot keep the command's output: %v", j.m.cfg.Self, err)
		if j.queued {
			j.unbegun(declinedTask(text))
		} else if j.l.Assigned() { // another node may do better
			j.unbegun(&proto.Ending{State: jobstate.Killed, Text: text})
		} else {
			begun <- j.notStarted(text)
		}
		return
	}
	r := j.m.checkpoints.NewResumption(movable{j})
	alive, cancel := j.alive(ctx)
	defer cancel()
	if e := d.prepare(ctx, alive, r); e != nil {
		r.Close()
		os.RemoveAll(j.dir)
		begun <- e
		return
	}
	done := make(chan struct{})
	var renewing sync.WaitGroup
	renewing.Go(func() { j.lease.renew(ctx, done) }) // the start may outlast the first lease
	var e *proto.Ending
	if j.l.Checkpointed() {
		e = r.Start(alive, j.start)
	} else {
		// Starting a shim costs more than a short job. Other drivers hide this method.
		if task, ok := j.task.(interface{ KeepShim() }); ok && j.queued && j.l.Root == nil && len(j.l.Secrets) == 0 {
			task.KeepShim()
		}
		e = j.start()
	}
	r.Close()
	d.disconnect()
	if e != nil {
		close(done)
		renewing.Wait() // it writes into the directory
		os.RemoveAll(j.dir)
		if j.l.Recorded() {
			if j.unbegun(e); j.record().State == jobstate.Lost {
				e = nil // it restarts
			}
		}
		begun <- e
		return
	}
	defer close(done)
	j.save()
	if !j.l.Recorded() {
		j.m.cfg.Registry.Put(j.record())
	}
	if begun <- nil; j.queued { // there is no launch that would do this
		go j.m.drivers[j.l.Driver].Prewarm()
	}
	d.attend(ctx)
}

// prepare does what precedes the start of a job that the cluster state must know first. If that fails, it
// returns the job's final end. ctx ends with the daemon, and alive also with the job.
func (d *detachment) prepare(ctx, alive context.Context, r *checkpoint.Resumption) *proto.Ending {
	j := d.j
	if !j.l.Recorded() {
		return nil
	}
	first := !j.l.Assigned() && !j.queued // a caller waits for the result
	if first && !j.l.Pinned {
		if e := j.m.fits(j.l, j.home); e != nil {
			return j.neverBegan(e)
		}
	}
	if j.queued && j.l.Checkpointed() {
		l := j.l
		l.Pinned = true // the queue has admitted it, whatever the load
		if e, _ := j.m.checkpoints.Fits(&l); e != nil {
			e = declinedTask(e.Text)
			j.unbegun(e)
			return e
		}
	}
	if j.l.Checkpointed() {
		if err := r.Load(alive); err != nil && first {
			return j.neverBegan(r.Failed(err))
		} else if err != nil {
			e := r.Failed(err)
			j.unbegun(e)
			return e
		}
	}
	if err := j.announcePatiently(ctx, first); err != nil {
		e := &proto.Ending{State: jobstate.Killed, Text: "cannot register the command for restart: " + err.Error()}
		if first { // otherwise another node may do better
			e.Code = jobapi.CodeFailed
		}
		j.unbegun(e)
		return e
	}
	return nil
}

func (d *detachment) supervise(base context.Context) {
	d.disconnect()
	done := make(chan struct{})
	defer close(done)
	go d.j.lease.renew(base, done)
	d.j.save()
	d.attend(base)
}

// attend waits until the job ends, or until ctx does, which leaves the job for the next daemon.
func (d *detachment) attend(ctx context.Context) {
	j := d.j
	exit, err := j.await(ctx, func(*jobapi.Stopped) {})
	if err != nil {
		return
	}
	if !j.moved() {
		j.conclude(exit, true)
	}
	if j.fate.Moved != nil {
		os.RemoveAll(j.dir)
	} else if err = d.save(); err != nil {
		j.m.cfg.Log.Warn("cannot write a job's exit status to its directory", "job", j.l.Job, "err", err)
	}
	if exit.Draining == nil {
		return
	}
	// Until its end is saved, the next daemon would take the shim's next job for this one.
	if task, ok := j.task.(driver.Recyclable); ok && err == nil {
		task.Recycle()
	} else {
		j.task.Kill()
		j.reap()
	}
}

func (d *detachment) connect(set *ringbuf.Set) { d.set = set }

func (d *detachment) disconnect() {
	if d.set != nil {
		d.set.Close()
		d.set = nil
	}
}

func (d *detachment) note() []byte { return nil }

func (d *detachment) save() error {
	d.j.saving.Lock()
	defer d.j.saving.Unlock()
	return d.j.writeMeta()
}

// writeMeta stores what the next daemon needs. j.saving is held.
func (j *job) writeMeta() error {
	mt := j.meta()
	mt.SetHandle(j.task.Handle())
	return jobdir.Write(j.dir, mt)
}

// saveChange stores a change of a running job's state. After the job's end, the directory may be its successor's.
func (j *job) saveChange() {
	j.saving.Lock()
	defer j.saving.Unlock()
	if j.dir == "" || closed(j.over) {
		return
	}
	if err := j.writeMeta(); err != nil {
		j.m.cfg.Log.Warn("cannot update job metadata", "job", j.l.Job, "err", err)
	}
}

// save is supervisor.save for a job that continues even if that fails.
func (j *job) save() {
	if err := j.supervisor.save(); err != nil {
		j.m.cfg.Log.Warn("cannot save job metadata; a restarted daemon will not find this job", "job", j.l.Job, "err", err)
	}
}

// announce records in the cluster state that the job runs here, within one session with the shared file system.
func (j *job) announce(ctx context.Context) error {
	var lease clock.Instant
	for clock.Now() >= lease { // the record may have taken its time, and the session be another
		var err error
		if lease, err = j.m.cfg.liveSession(); err != nil {
			return err
		}
		if err := j.reportRunning(ctx); err != nil {
			return err
		}
	}
	if now := j.m.cfg.Session(); clock.Now() < lease { // it is still the same
		lease = max(lease, now)
	}
	j.mu.Lock()
	j.leaseEnd = j.lease.within(lease)
	j.mu.Unlock()
	return nil
}

// makeDir creates the directory of a detached job with its first files, so that a problem shows before the start.
func (j *job) makeDir() error {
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
