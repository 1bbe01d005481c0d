package agent

import (
	"context"
	"net"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/job/home"
	"github.com/unum-os/unum/internal/job/proto"
)

// falseDeaths takes every node for unresponsive.
type falseDeaths struct{}

func (falseDeaths) Lapsed(ids.Node) bool   { return true }
func (falseDeaths) Explain(ids.Job) string { return "" }

// A job on a node that only seems dead gets its signal, instead of being fenced.
func TestKillAfterFalseDeath(t *testing.T) {
	r := newRig(t)
	ready := filepath.Join(t.TempDir(), "ready")
	id := r.detach("--restart", "sh", "-c", "trap 'exit 7' TERM; touch "+ready+"; while :; do sleep 0.02; done")
	until(t, "the job handles TERM", func() bool { _, err := os.Stat(ready); return err == nil })
	cfg := r.homeConfig
	cfg.Here, cfg.Outages = r.mgrs[1].LocalJobs(), falseDeaths{}
	if err := home.New(cfg).Kill(r.ctx(), id, int(unix.SIGTERM), 0); err != nil {
		t.Fatal(err)
	}
	if j := r.wait(id); j.ExitCode() != 7 {
		t.Errorf("%+v", j)
	}
}

// lateRPC reaches no node until failures more attempts have failed after the job's end.
type lateRPC struct {
	proto.RPC
	ended    func() bool
	failures atomic.Int32
	tried    atomic.Bool
}

func (l *lateRPC) Dial(ctx context.Context, to ids.Node, service string) (net.Conn, error) {
	defer l.tried.Store(true)
	if !l.ended() || l.failures.Add(-1) >= 0 {
		return nil, errs.Unavailable.Err()
	}
	return l.RPC.Dial(ctx, to, service)
}

// After a partition, the cluster state may show a job's end before its follower's node can reach the job's.
func TestFollowerWaitsForTheConnection(t *testing.T) {
	r := newRig(t)
	gate := filepath.Join(t.TempDir(), "go")
	id := r.detach("sh", "-c", "until [ -e "+gate+" ]; do sleep 0.02; done; echo a")
	cfg := r.homeConfig
	late := &lateRPC{RPC: cfg.RPC, ended: func() bool { j, _ := r.reg.Get(context.Background(), id); return j.State.Finished() }}
	late.failures.Store(4)
	cfg.RPC = late
	follower := home.New(cfg)
	var got string
	ended, ctx := make(chan error, 1), r.ctx()
	go func() {
		ended <- follower.Logs(ctx, id, 0, true, func(_ int, b []byte) error { got += string(b); return nil })
	}()
	until(t, "the follower waits", late.tried.Load)
	if err := os.WriteFile(gate, nil, 0o644); err != nil {
		t.Fatal(err)
	}
	if err := <-ended; err != nil || got != "a\n" {
		t.Errorf("%q, %v", got, err)
	}
}
