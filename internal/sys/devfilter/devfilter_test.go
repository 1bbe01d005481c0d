package devfilter

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/sys/cgroup"
)

// TestDeny tries each hierarchy of this machine that can filter devices.
func TestDeny(t *testing.T) {
	testenv.Root(t, "it makes control groups")
	all, err := cgroup.Hierarchies()
	if err != nil {
		t.Fatal(err)
	}
	var denied []Device
	for _, path := range []string{"/dev/full", "/dev/random"} {
		d, err := Of(path)
		if err != nil {
			t.Fatal(err)
		}
		denied = append(denied, d)
	}
	denied = append(denied, Device{Major: 2, Minor: 5}) // the minor number of /dev/zero
	tried := false
	for _, h := range all {
		if !h.Unified && !h.Has("devices") {
			continue
		}
		tried = true
		group, err := os.MkdirTemp(h.Mount, "unum-test-")
		if err != nil {
			t.Fatal(err)
		}
		defer os.Remove(group)
		if err := Deny(cgroup.Dir(group), denied); err != nil {
			t.Fatalf("%s: %v", h.Mount, err)
		}
		step := filepath.Join(group, "step")
		if err := os.Mkdir(step, 0o755); err != nil {
			t.Fatal(err)
		}
		defer os.Remove(step)
		for _, dir := range []string{group, step} {
			out, err := exec.Command("sh", "-c", `echo $$ > "$0/cgroup.procs"; for d in full zero random urandom; do LC_ALL=C head -c0 /dev/$d 2>&1 && echo $d; done`, dir).Output()
			lines := strings.Split(string(out), "\n")
			if err != nil || len(lines) != 5 || lines[1] != "zero" || lines[3] != "urandom" || strings.Count(string(out), "Operation not permitted") != 2 {
				t.Errorf("in %s: %q, %v", dir, out, err)
			}
		}
	}
	if !tried {
		testenv.Missing(t, "no hierarchy can filter devices")
	}
}
