package doctor

import (
	"slices"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/job/migrate/criu"
)

var bookworm = distribution{"ID": "debian", "VERSION_ID": "12"}

func TestKernelCosts(t *testing.T) {
	for rel, want := range map[string][]string{
		"6.1.0-37-amd64":   {"kernel-names", "kernel-restart", "kernel-mappings"},
		"6.8.0-31-generic": {"kernel-restart", "kernel-mappings"},
		"6.12.48+deb13":    {"kernel-mappings"},
		"7.0.1":            nil,
	} {
		var lacks []string
		for _, f := range kernelFindings(rel, bookworm) {
			if !f.OK {
				lacks = append(lacks, f.Code)
			}
			if backports := strings.Contains(f.Remedy, "bookworm-backports"); backports == (f.Code == "kernel-mappings") {
				t.Errorf("%s: the backports have Linux 6.12, and the remedy is %q", f.Code, f.Remedy)
			}
		}
		if !slices.Equal(lacks, want) {
			t.Errorf("Linux %s lacks %v, want %v", rel, lacks, want)
		}
	}
}

// TestCRIUAdvice: doctor --fix is advised only where it can work.
func TestCRIUAdvice(t *testing.T) {
	missing := Finding{Code: "criu", Remedy: "sudo unum doctor --fix", Mend: criu.Install}
	if f := adviseCRIU(missing, bookworm, true); !f.Fixable() || f.Remedy != missing.Remedy {
		t.Errorf("Debian: %+v", f)
	}
	for id, keys := range map[string]bool{"ubuntu": true, "fedora": false} {
		if f := adviseCRIU(missing, distribution{"ID": id}, keys); f.Fixable() || !strings.Contains(f.Remedy, "criu.org") {
			t.Errorf("%s: %+v", id, f)
		}
	}
}

func TestToolsOutsideThePath(t *testing.T) {
	testenv.Program(t, "/sbin/mkfs.ext4")
	t.Setenv("PATH", "/usr/bin:/bin")
	if f := find(t, machine(t).tools(t.Context()), "lab-mkfs.ext4"); !f.OK {
		t.Errorf("%+v", f)
	}
}

func TestMemoryControllerDisabled(t *testing.T) {
	for _, c := range []struct {
		cmdline, cgroups string
		want             bool
	}{
		{"rootwait\n", "cpu\t0\t80\t1\nmemory\t0\t80\t0\n", true},
		{"cgroup_disable=memory rootwait\n", "cpu\t0\t80\t1\n", true},
		{"cgroup_disable=cpuset,memory\n", "", true},
		{"cgroup_disable=memory cgroup_enable=memory\n", "", false},
		{"cgroup_disable=cpuset cgroup_no_v1=memory\n", "", false},
		{"quiet\n", "memory\t0\t80\t1\n", false},
	} {
		if memoryDisabled(c.cmdline, c.cgroups) != c.want {
			t.Errorf("%+v", c)
		}
	}
}

func TestPassthroughNamesItsUse(t *testing.T) {
	if f := new(Machine).passthrough(t.Context()); !strings.Contains(f.Effect, "session volumes") {
		t.Errorf("%+v", f)
	}
}
