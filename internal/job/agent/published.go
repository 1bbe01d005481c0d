package agent

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/proto"
	"github.com/unum-os/unum/internal/sys/procinfo"
)

// publishedFiles fails a job that has lost a file of a session volume. Only the job's own goroutine uses it.
type publishedFiles struct {
	j    *job
	lost error // the result of check
}

// check waits until the files of a program that has exited are published, or one of them is lost.
func (pf *publishedFiles) check(x *exitState) {
	if x.exited {
		pf.lost = pf.j.m.published(context.Background(), x.sandbox(), pf.j.from, true)
	}
}

// failIfLost returns the end e of a job, changed to a failure if check has found that it has lost a file. The job is not
// restarted for that, because a full volume would fail it again.
func (pf *publishedFiles) failIfLost(_ *exitState, e *proto.Ending) *proto.Ending {
	if pf.lost == nil || e.State != jobstate.Exited {
		return e
	}
	failed := *e
	if e.Code == 0 && e.Signal == 0 {
		failed.Code = jobapi.CodeFailed
	}
	text := fmt.Sprintf("a file that the command wrote on node %v was not saved: %v", pf.j.m.cfg.Self, pf.lost)
	failed.Text = strings.ToValidUTF8(strings.TrimPrefix(e.Text+"; "+text, "; "), "?")
	return &failed
}

// settleTransit is how long a jobapi.Settle may have been on its way, which makes its commands seem younger.
const settleTransit = time.Second

// published calls ManagerConfig.Published.
func (m *Manager) published(ctx context.Context, sandbox int, since clock.Instant, ended bool) error {
	if m.cfg.Published == nil || sandbox == 0 {
		return nil
	}
	ctx, cancel := m.patiently(ctx, proto.FlushTimeout)
	defer cancel()
	return m.cfg.Published(ctx, sandbox, since, ended)
}

// publishedByCaller is published for the commands that a task runner has started since an instant.
func (m *Manager) publishedByCaller(ctx context.Context, pid int, since clock.Instant) error {
	sandbox, since := procinfo.Sandbox(pid), since.Add(-settleTransit)
	if m.published(ctx, sandbox, since, false) == nil {
		return nil
	}
	m.mu.Lock()
	jobs := slices.Collect(maps.Values(m.jobs))
	m.mu.Unlock()
	for _, j := range jobs { // the failure may be that of the sandbox's previous job
		j.mu.Lock()
		if j.task != nil && j.task.PID() == sandbox {
			since = max(since, j.from)
		}
		j.mu.Unlock()
	}
	return m.published(ctx, sandbox, since, false)
}
