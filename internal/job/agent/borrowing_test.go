package agent

import (
	"context"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/cluster/queuestate"
	"github.com/unum-os/unum/internal/job/proto"
	"github.com/unum-os/unum/internal/sys/procinfo"
)

func TestGuestsOfAReclaimedNode(t *testing.T) {
	q := newQueuedTask(t, idleScript)
	j, m := q.start(), q.mgrs[2]
	if !m.LocalJobs().InBorrowingJob(procinfo.Children(j.task.PID())[0]) || m.LocalJobs().InBorrowingJob(os.Getpid()) {
		t.Error("only the task's processes belong to a borrowing job")
	}

	ctx, cancel := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()
	var rounds atomic.Int64
	wg.Go(func() { m.YieldToOwner(ctx, q.home.MoveAway, func() bool { rounds.Add(1); return false }) })
	m.SetReclaimed(true)
	until(t, "it is frozen", j.suspension.active)
	if _, err := q.f.get(1).Call(ctx, 2, proto.MethodFits, proto.FitsReq{Launch: q.launch, Home: 1}, nil, nil); !errs.Has(err, errs.Busy) {
		t.Errorf("a restart on the reclaimed node: %v", err)
	}
	m.SetReclaimed(false)
	until(t, "it is thawed", func() bool { return !j.suspension.active() })

	// A checkpoint delays the freeze until the node is lent again.
	end, before := j.move.BeginCheckpoint(ctx), rounds.Load()
	m.SetReclaimed(true)
	until(t, "the freeze waits", func() bool { return rounds.Load() > before+2 })
	for range 3 { // the third is taken only after a whole round on the lent node
		m.reclaimed.Store(false)
		m.reclaimChanged <- struct{}{}
	}
	until(t, "the loop rests", func() bool { return len(m.reclaimChanged) == 0 })
	end()
	until(t, "it runs on the lent node", func() bool {
		j.steering.Lock()
		defer j.steering.Unlock()
		return !j.suspension.active()
	})
}

func TestFrozenGuestHandlesTERM(t *testing.T) {
	r, dir := newRig(t), t.TempDir()
	m := r.mgrs[2]
	ctx, cancel := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()
	wg.Go(func() { m.YieldToOwner(ctx, r.home.MoveAway, func() bool { return false }) })
	id := r.detach("sh", "-c", "cd "+dir+"; trap 'exit 7' TERM; "+idleScript)
	until(t, "it is up", func() bool { return exists(filepath.Join(dir, "up")) })
	j := r.only()
	m.SetReclaimed(true)
	until(t, "it is frozen", func() bool {
		j.steering.Lock()
		defer j.steering.Unlock()
		return j.suspension.active()
	})
	if err := r.kill(id, int32(unix.SIGTERM)); err != nil {
		t.Fatal(err)
	}
	if end := r.wait(id); end.Code != 7 {
		t.Errorf("%+v", end)
	}
}

func TestTaskIsSuspendedAgain(t *testing.T) {
	q := newQueuedTask(t, idleScript)
	j := q.start()
	q.suspend(j)
	until(t, "a failed eviction thaws it", func() bool { return j.suspension.resume() == nil })
	q.follow(queuestate.Suspend)
	until(t, "it is frozen", j.suspension.active)
}

func TestTimeLimitOutlastsTheDaemon(t *testing.T) {
	q := newQueuedTask(t, "trap ': >heard; until test -e go; do sleep 0.02; done; exit 0' TERM; "+idleScript)
	q.launch.Timeout = 1 << 50
	j := q.start()
	go j.limit.expire()
	until(t, "it hears TERM", func() bool { return exists(filepath.Join(q.dir, "heard")) })
	q.stop()
	if err := os.WriteFile(filepath.Join(q.dir, "go"), nil, 0o644); err != nil {
		t.Fatal(err)
	}
	until(t, "it exits", func() bool { s := procinfo.StatOf(j.task.PID()).State; return s == 0 || s == 'Z' })
	q.up()
	if r := q.end(); r.Cause != jobstate.OverTime || r.ExitCode() != codeTimeout {
		t.Errorf("%+v", r)
	}
}
