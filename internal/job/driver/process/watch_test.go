package process

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/job/driver"
	unified "github.com/unum-os/unum/internal/sys/cgroup"
)

// fakeGroup returns a cgroup of plain files.
func fakeGroup(t *testing.T, files map[string]string) *cgroup {
	t.Helper()
	dir := t.TempDir()
	for file, text := range files {
		if err := os.WriteFile(filepath.Join(dir, file), []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	return &cgroup{dirs: []string{dir}}
}

func TestMissingControllers(t *testing.T) {
	d := openDriver(t, os.DevNull)
	for _, files := range []map[string]string{{"cgroup.procs": "7"}, {"memory.max": "max", "cgroup.procs": ""}} {
		_, err := d.limit(fakeGroup(t, files), 7, jobstate.Limits{Memory: 1 << 30}, 0)
		if e, ok := errors.AsType[*driver.StartError](err); !ok || !e.Lacks || !strings.Contains(e.Text, "memory cgroup controller") {
			t.Errorf("a memory limit in %v: %v", files, err)
		}
	}
	if _, err := d.limit(fakeGroup(t, nil), 7, jobstate.Limits{MilliCPUs: 1000, Urgent: true}, 0); err != nil {
		t.Errorf("a CPU limit without the controller: %v", err)
	}
}

func TestLimitExcludesTheShim(t *testing.T) {
	g := fakeGroup(t, map[string]string{"cgroup.procs": "7", "memory.max": "max", "memory.swap.max": "max", "memory.current": "900",
		"memory.stat": "active_file 300\ninactive_file 400", "cpu.max": "max 100000", "cpu.weight": "100"})
	if g.hasLimits() {
		t.Error("a new group has limits")
	}
	_, err := openDriver(t, os.DevNull).limit(g, 7, jobstate.Limits{Memory: 5000, MilliCPUs: 1500, Urgent: true}, 10)
	dir := unified.Dir(g.dirs[0])
	if got := dir.Read("memory.max") + ", " + dir.Read("cpu.max") + ", " + dir.Read("cpu.weight"); err != nil || got != "5210, 150000 100000, 3000" || !g.hasLimits() {
		t.Errorf("%s, %v", got, err)
	}
}

func TestPeak(t *testing.T) {
	for name, c := range map[string]struct {
		files    map[string]string
		seen     memoryUse
		reported int64
		want     int64
	}{
		"sampled":             {map[string]string{"memory.peak": "9000"}, memoryUse{before: 10, peak: 510}, 300, 500},
		"spike":               {map[string]string{"memory.peak": "9000"}, memoryUse{peak: 500}, 800, 800},
		"mapped file":         {map[string]string{"memory.peak": "9000"}, memoryUse{peak: 500, mapped: 7900}, 8000, 500},
		"file cached already": {map[string]string{"memory.peak": "600"}, memoryUse{peak: 500}, 8000, 600},
		"left in tmpfs":       {map[string]string{"memory.stat": "anon 1\nshmem 700"}, memoryUse{}, 100, 701},
		"killed":              {map[string]string{"memory.events": "oom 1\noom_kill 1"}, memoryUse{before: 10}, 100, 9990},
	} {
		c.files["memory.max"], c.files["memory.current"] = "10000", "1"
		task := &task{dir: "detached", cg: fakeGroup(t, c.files), memory: c.seen}
		if exit := task.exit(&driver.Status{Peak: c.reported}); exit.Peak != c.want || exit.OverLimit != (name == "killed") {
			t.Errorf("%s: %+v, want the peak %d", name, exit, c.want)
		}
	}
}

func TestSinceKill(t *testing.T) {
	for events, old := range map[string]bool{"oom_kill 1": true, "oom_kill 2": false} {
		task := &task{dir: "detached", cg: fakeGroup(t, map[string]string{"memory.max": "10000", "memory.current": "1", "memory.events": events}),
			memory: memoryUse{kills: 1, lastKill: time.Now().Add(-time.Hour)}}
		if exit := task.exit(&driver.Status{}); !exit.Starved || (exit.SinceKill >= time.Hour) != old {
			t.Errorf("%s: %+v", events, exit)
		}
	}
}
