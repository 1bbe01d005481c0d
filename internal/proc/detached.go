package proc

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/clock"
	"github.com/unum-os/unum/internal/errs"
	"github.com/unum-os/unum/internal/proc/jobapi"
	"github.com/unum-os/unum/internal/proc/output"
)

// metaFile is what a detached job's directory says about it.
const metaFile = "job"

// runDetached runs the job to its end; res hears nil when it has started, else
// why not.
func (j *job) runDetached(ctx context.Context, res chan<- *ending) {
	dir := j.m.jobDir(j.l.Job)
	open, err := j.makeDir(dir)
	if err != nil {
		text := fmt.Sprintf("node %v cannot keep the command's output: %v", j.m.cfg.Self, err)
		if j.l.Incarnation > 1 { // another node may do better
			j.unbegun(&ending{State: Killed, Text: text})
		} else {
			res <- j.notStarted(text, jobapi.CodeFailed)
		}
		return
	}
	recorded := j.l.Restart != nil || j.l.From != nil // the record hears of it before it begins
	if recorded && j.l.Incarnation == 1 && !j.l.Pinned {
		if e := j.m.fits(j.l, j.home); e != nil {
			open.Close()
			os.RemoveAll(dir)
			res <- j.neverBegan(e)
			return
		}
	}
	start := func() *ending { return j.start(open) }
	if j.l.Every > 0 || j.l.From != nil {
		r := &revival{restore: restore{m: j.m, j: j}}
		alive, cancel := j.alive(ctx)
		defer cancel()
		if err := r.load(alive); err != nil {
			r.close()
			open.Close()
			os.RemoveAll(dir)
			if e := r.failed(err); j.l.Incarnation > 1 {
				j.unbegun(e)
			} else {
				res <- j.neverBegan(e)
			}
			return
		}
		defer r.close() // if it does not come to its start
		start = func() *ending {
			defer r.close()
			return r.start(alive, open)
		}
	}
	if recorded {
		var lease clock.Instant
		for err == nil && clock.Now() >= lease { // the record may have taken its time, and the session be another
			if lease = j.m.cfg.Session(); lease <= clock.Now() {
				err = errs.E(errs.Unavailable, "", "", "node %v has no session with the tree", j.m.cfg.Self)
			} else {
				err = j.begin(ctx)
			}
		}
		if err != nil {
			open.Close()
			os.RemoveAll(dir)
			e := &ending{State: Killed, Code: jobapi.CodeFailed, Text: "it cannot be seen to that the command runs again: " + err.Error()}
			if j.l.Incarnation > 1 {
				e.Code = 0 // another node may do better
			}
			j.unbegun(e)
			res <- e
			return
		}
		if now := j.m.cfg.Session(); clock.Now() < lease { // it is still the same
			lease = max(lease, now)
		}
		if j.l.Restart != nil {
			j.mu.Lock()
			j.lease = lease
			j.mu.Unlock()
		}
	}
	done := make(chan struct{})
	var held sync.WaitGroup
	if j.l.Restart != nil { // from here on: the start may take longer than the session had left
		held.Go(func() { j.hold(ctx, done) })
	}
	e := start()
	open.Close()
	j.letGo()
	if e != nil {
		close(done)
		held.Wait() // it writes into the directory
		os.RemoveAll(dir)
		if recorded {
			j.unbegun(e)
			if j.record().State == Lost {
				e = nil // it runs again
			}
		}
		res <- e
		return
	}
	j.note(dir)
	if !recorded {
		j.m.cfg.Registry.Put(j.record())
	}
	res <- nil
	j.attendDetached(ctx, done)
}

// attendDetached waits until a detached job or the daemon ends, and closes done.
func (j *job) attendDetached(ctx context.Context, done chan struct{}) {
	dir := j.m.jobDir(j.l.Job)
	go func() {
		defer close(done)
		switch e := j.await(); {
		case e == nil:
		case e.Moved != nil:
			os.RemoveAll(dir)
		default:
			if err := writeMeta(dir, j); err != nil {
				j.m.cfg.Log.Warn("the end of a job cannot be noted in its directory", "job", j.l.Job, "err", err)
			}
		}
	}()
	select {
	case <-done:
	case <-ctx.Done(): // the daemon ends, the job does not
		j.detachFrom()
		<-done
	}
}

// makeDir makes the directory of a detached job, and returns it open for the shim. The first
// files of its output are made too: what prevents that is said before the program begins.
func (j *job) makeDir(path string) (dir *os.File, err error) {
	if err := os.RemoveAll(path); err != nil { // an earlier incarnation's: its end and lease are not this one's
		return nil, err
	}
	if err := os.MkdirAll(path, 0o700); err != nil {
		return nil, err
	}
	for _, name := range output.Streams {
		if err == nil {
			err = os.WriteFile(filepath.Join(path, name), nil, 0o600)
		}
	}
	if err == nil {
		dir, err = os.Open(path)
	}
	if err != nil {
		os.RemoveAll(path)
		return nil, err
	}
	j.l.Program.Stdio = [3]uint8{jobapi.Null, jobapi.Pipe, jobapi.Pipe}
	return dir, nil
}

// note leaves in the job's directory what the next daemon must know.
func (j *job) note(dir string) {
	if err := writeMeta(dir, j); err != nil {
		j.m.cfg.Log.Warn("a restart of the daemon will not find this job again", "job", j.l.Job, "err", err)
	}
}

// detachFrom lets go of a detached job at the daemon's end.
func (j *job) detachFrom() { j.link.SetReadDeadline(time.Unix(1, 0)) }
