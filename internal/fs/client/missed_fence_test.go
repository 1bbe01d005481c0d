package client

import (
	"context"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// missedFences is what the cluster state tells the leader's node.
type missedFences struct {
	list    atomic.Pointer[[]meta.FenceJob]
	unknown atomic.Bool
	refused atomic.Int64
}

func (m *missedFences) Of(ids.Group) []meta.FenceJob {
	if list := m.list.Load(); list != nil && !m.unknown.Load() {
		return *list
	}
	return nil
}

func (m *missedFences) Confirm(_ context.Context, g ids.Group) ([]meta.FenceJob, error) {
	if m.unknown.Load() {
		m.refused.Add(1)
		return nil, errs.Busy.Err()
	}
	return m.Of(g), nil
}

// The volume has missed the fence, and the old attempt still runs with a valid session. Its pending write must not
// commit, neither before the leader can read the record nor afterwards.
func TestVolumeHonoursMissedFence(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Files)
	t.Parallel()
	const v = ids.Volume(3)
	w, missed := newWoods(t, v), &missedFences{}
	w.servers.Drop(v.Group())
	w.servers.Missed = missed
	w.servers.Add(v.Group(), w.host.Group(v.Group()), w.states[v], w.b)
	n := jobNodeIn(w)
	for name, j := range map[string]*tenant{"service": n.service, "long": n.long} {
		f, o, err := n.node.Create(n.ctx, j.req, v.Root(), name, 0o644, syscall.O_RDWR)
		n.ok(err)
		j.file, j.fh = f.Attr.Ino, o.Handle
		n.ok(n.put(j, "old"))
	}
	n.ok(n.node.Settle(n.ctx))

	missed.unknown.Store(true)
	missed.list.Store(&[]meta.FenceJob{{Node: 2, Job: ids.Job(n.service.req.Pid), UpTo: 1}})
	n.work(false)
	synced := make(chan error, 1)
	go func() { synced <- n.node.Fsync(n.ctx, n.service.req, n.service.file, n.service.fh, false) }()
	n.until(func() bool { return missed.refused.Load() > 1 })
	missed.unknown.Store(false)
	if err := <-synced; !errs.Has(err, errs.IO) {
		t.Errorf("the replaced job's fsync: %v", err)
	}
	n.ok(n.node.Fsync(n.ctx, n.long.req, n.long.file, n.long.fh, false))
	other := w.tree(3)
	for j, want := range map[*tenant]string{n.service: "old", n.long: "new"} {
		got := make([]byte, len(want))
		_, err := other.Read(n.ctx, who, j.file, 0, 0, got)
		other.Replied(vfs.OpRead, j.file)
		if n.ok(err); string(got) != want || j.killed.Load() != (j == n.service) {
			t.Errorf("job %d has left %q, want %q; killed: %v", j.req.Pid, got, want, j.killed.Load())
		}
	}
}

// The fence is only in the root volume, and the node reaches another volume first.
func TestFencedJobGetsNoNewSession(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Files)
	t.Parallel()
	const v = ids.Volume(3)
	n := jobNodeIn(newWoods(t, v))
	n.cutOff()
	n.until(func() bool { return n.fence(ids.Job(n.service.req.Pid)) == nil })
	n.servers.Drop(ids.RootGroup)
	opened := n.hub.calls(server.MethodOpen).Load()
	n.hub.away.Store(0)
	create := func(ctx context.Context, j *tenant, name string) error {
		_, err := n.node.Mknod(ctx, j.req, v.Root(), name, syscall.S_IFREG|0o644, 0)
		return err
	}
	brief, cancel := context.WithTimeout(n.ctx, time.Second)
	defer cancel()
	if err := create(brief, n.service, "early"); err == nil || n.hub.calls(server.MethodOpen).Load() != opened {
		t.Fatalf("the node has asked for a session before it has heard of the fence: %v", err)
	}
	n.servers.Add(ids.RootGroup, n.rep, n.st, n.b)
	n.ok(create(n.ctx, n.long, "long"))
	if err := create(n.ctx, n.service, "late"); !errs.Has(err, errs.IO) || !n.service.killed.Load() || n.long.killed.Load() {
		t.Errorf("the replaced job: %v; killed: %v, and the other: %v", err, n.service.killed.Load(), n.long.killed.Load())
	}
}
