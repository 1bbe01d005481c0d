package agent

import (
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/ids"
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
	cfg := r.home.cfg
	cfg.Here, cfg.Outages = r.mgrs[1], falseDeaths{}
	rec, err := r.reg.Get(r.ctx(), id)
	if err != nil {
		t.Fatal(err)
	}
	if err := (&Home{cfg: cfg}).kill(r.ctx(), rec, int(unix.SIGTERM), 0); err != nil {
		t.Fatal(err)
	}
	if j := r.wait(id); j.ExitCode() != 7 {
		t.Errorf("%+v", j)
	}
}
