package runc

import (
	"testing"

	"github.com/unum-os/unum/internal/auth/idmap"
)

// Java, Go and others read their limits there.
func TestContainerSeesItsCgroup(t *testing.T) {
	const script = "cd /sys/fs/cgroup; test -e cgroup.procs || cd memory; grep -x 1 cgroup.procs; mkdir sub 2>&1 | grep -o Read-only"
	for _, user := range []idmap.IDs{{}, ana} {
		r := newRig(t, user)
		r.prints(options{}, script, "1 Read-only")
		r.prints(options{Confined: true}, script, "1 Read-only")
	}
}
