package agent

import (
	"context"
	"fmt"
	"os"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/job/checkpoint"
	"github.com/unum-os/unum/internal/job/driver"
	"github.com/unum-os/unum/internal/job/jobapi"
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
	if err := j.meta.makeDir(); err != nil {
		text := fmt.Sprintf("node %v cannot keep the command's output: %v", j.m.cfg.Self, err)
		if j.queued {
			j.finishUnstarted(declinedTask(text))
		} else if j.l.Assigned() { // another node may do better
			j.finishUnstarted(&proto.Ending{State: jobstate.Killed, Text: text})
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
			if j.finishUnstarted(e); j.record().State == jobstate.Lost {
				e = nil // it restarts
			}
		}
		begun <- e
		return
	}
	defer close(done)
	j.meta.saveOrWarn()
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
			j.finishUnstarted(e)
			return e
		}
	}
	if j.l.Checkpointed() {
		if err := r.Load(alive); err != nil && first {
			return j.neverBegan(r.Failed(err))
		} else if err != nil {
			e := r.Failed(err)
			j.finishUnstarted(e)
			return e
		}
	}
	if err := j.reporter.announcePatiently(ctx, first); err != nil {
		e := &proto.Ending{State: jobstate.Killed, Text: "cannot register the command for restart: " + err.Error()}
		if first { // otherwise another node may do better
			e.Code = jobapi.CodeFailed
		}
		j.finishUnstarted(e)
		return e
	}
	return nil
}

func (d *detachment) supervise(base context.Context) {
	d.disconnect()
	done := make(chan struct{})
	defer close(done)
	go d.j.lease.renew(base, done)
	d.j.meta.saveOrWarn()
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

func (d *detachment) save() error { return d.j.meta.save() }
