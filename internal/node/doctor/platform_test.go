package doctor

import (
	"errors"
	"os"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/fs/fusefs"
	"github.com/unum-os/unum/internal/job/migrate/criu"
)

var bookworm = distribution{"ID": "debian", "VERSION_ID": "12"}

// The probes decide the findings, whatever the release says.
func TestKernelFindings(t *testing.T) {
	debian12 := kernelFacts{release: "6.1.0-37-amd64", fuse: fusefs.Features{ExpiresNames: true, CopiesPages: true}}
	for want, k := range map[string]kernelFacts{
		"kernel-append-mappings fuse-passthrough kernel-mappings kernel-descriptors": debian12,
		"kernel-names kernel-append-mappings fuse-passthrough kernel-descriptors job-pids": {
			release: "7.0.1", pidsErr: errors.New("too low\ntry: sysctl")},
		"kernel-names kernel-append-mappings fuse-passthrough kernel-mappings": {
			release: "5.15.0", passRights: true, fuseErr: os.ErrPermission},
	} {
		var failed []string
		fs := k.findings(bookworm)
		for _, f := range fs {
			if !f.OK {
				failed = append(failed, f.Code)
			}
		}
		if got := strings.Join(failed, " "); got != want || !Good(fs) {
			t.Errorf("Linux %s fails %q, want %q; can run a node: %v", k.release, got, want, Good(fs))
		}
	}
	for code, backports := range map[string]bool{"fuse-passthrough": true, "kernel-mappings": false} {
		if f := find(t, debian12.findings(bookworm), code); strings.Contains(f.Remedy, "bookworm-backports") != backports {
			t.Errorf("the backports have Linux 6.12, and the remedy for %s is %q", code, f.Remedy)
		}
	}
}

func TestOldKernelIsAnError(t *testing.T) {
	fs := kernelFacts{release: "5.4.0-200-generic"}.findings(nil)
	if f := find(t, fs, "kernel"); Good(fs) || !strings.Contains(f.Text, "5.15") || f.Remedy == "" {
		t.Errorf("%+v", f)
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
