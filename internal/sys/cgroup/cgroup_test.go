package cgroup

import (
	"reflect"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/sys/procinfo"
)

func TestHierarchies(t *testing.T) {
	mounts := procinfo.ParseMounts([]byte(`25 1 8:1 / / rw - ext4 /dev/root rw
a malformed line hides no other
30 25 0:26 /box /my\040groups rw shared:4 - cgroup2 cgroup2 rw
31 25 0:27 / /cpu rw - cgroup cgroup rw,cpu,cpuacct
`))
	want := []Hierarchy{{"/my groups", "/box", 26, true, []string{"rw"}}, {"/cpu", "/", 27, false, []string{"rw", "cpu", "cpuacct"}}}
	got := HierarchiesIn(mounts)
	if !reflect.DeepEqual(got, want) || !got[1].Has("cpu") || got[1].Has("memory") {
		t.Errorf("%+v", got)
	}
}

func TestMemberships(t *testing.T) {
	got := ParseMemberships("3:cpu,cpuacct:/a\nnonsense\n0::/b:c\n")
	if want := []Membership{{[]string{"cpu", "cpuacct"}, "/a"}, {[]string{}, "/b:c"}}; !reflect.DeepEqual(got, want) {
		t.Errorf("%+v", got)
	}
}

func TestDirOf(t *testing.T) {
	h := Hierarchy{Mount: "/cpu", Root: "/box", Options: []string{"rw", "cpu"}}
	for text, want := range map[string]string{"2:memory:/box/m\n1:cpu:/box/a/b\n": "/cpu/a/b", "1:cpu:/other\n": "/cpu", "1:cpu:/box/../..\n": "/cpu"} {
		if got := h.DirOf(ParseMemberships(text)); got != want {
			t.Errorf("%q: %s, want %s", text, got, want)
		}
	}
}

func TestDirReadsBothVersions(t *testing.T) {
	type reading struct {
		cpu     time.Duration
		cpus    float64
		limit   uint64
		memory  Memory
		oom     bool
		counted bool
	}
	limited := reading{2 * time.Second, 0.5, 4096, Memory{Used: 300, ActiveFile: 20, InactiveFile: 10, Held: 107, Mapped: 5}, true, true}
	for name, c := range map[string]struct {
		files map[string]string
		want  reading
	}{
		"v1": {map[string]string{"cpuacct.usage": "2000000000", "cpu.cfs_quota_us": "50000", "cpu.cfs_period_us": "100000",
			"memory.limit_in_bytes": "4096", "memory.usage_in_bytes": "300", "memory.oom_control": "oom_kill_disable 0\noom_kill 1",
			"memory.stat": "inactive_file 1\ntotal_inactive_file 10\ntotal_active_file 20\ntotal_rss 100\ntotal_shmem 7\ntotal_mapped_file 5"}, limited},
		"v2": {map[string]string{"cpu.stat": "usage_usec 2000000\nuser_usec 1", "cpu.max": "50000 100000", "memory.max": "4096",
			"memory.current": "300", "memory.events": "oom 3\noom_kill 2", "memory.stat": "inactive_file 10\nactive_file 20\nanon 100\nshmem 7\nfile_mapped 5"}, limited},
		"v1 without limits": {map[string]string{"cpu.stat": "nr_periods 0", "cpu.cfs_quota_us": "-1", "cpu.cfs_period_us": "100000",
			"memory.limit_in_bytes": "9223372036854771712", "memory.oom_control": "oom_kill_disable 1\noom_kill 0"}, reading{}},
		"v2 without limits": {map[string]string{"cpu.max": "max 100000", "memory.max": "max"}, reading{}},
	} {
		d := fake(t, c.files)
		got := reading{memory: d.Memory(), oom: d.OOMKilled()}
		got.cpu, got.counted = d.CPUTime()
		got.cpus, _ = d.CPULimit()
		got.limit, _ = d.MemoryLimit()
		if got != c.want {
			t.Errorf("%s: %+v, want %+v", name, got, c.want)
		}
	}
}

func TestEffectiveCPUs(t *testing.T) {
	for list, want := range map[string][]int{"0-2,8": {0, 1, 2, 8}, "1023-9999": {1023}, "": nil, "1,x": nil} {
		var set unix.CPUSet
		for _, cpu := range want {
			set.Set(cpu)
		}
		if got := fake(t, files{"cpuset.cpus.effective": list}).EffectiveCPUs(); got != set {
			t.Errorf("%q: %x", list, got)
		}
	}
}

func FuzzParse(f *testing.F) {
	f.Add("3:cpu,cpuacct:/a\n0::/b\n")
	f.Add("usage_usec 7\n")
	f.Fuzz(func(t *testing.T, text string) {
		ParseMemberships(text)
		parseCPUs(text)
		if n, ok := field(text, "usage_usec"); !ok && n != 0 {
			t.Errorf("a missing field is %d", n)
		}
	})
}
