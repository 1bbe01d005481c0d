package members

import (
	"os/exec"
	"runtime"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/testenv"
)

// A node that has lost its own address does not adopt the floating one that it still holds.
func TestFloatingAddressIsNotTheNodes(t *testing.T) {
	testenv.Root(t, "for a network namespace")
	testenv.Program(t, "ip")
	runtime.LockOSThread() // the thread ends with the test
	if err := unix.Unshare(unix.CLONE_NEWNET); err != nil {
		t.Fatal(err)
	}
	const was, other = "192.0.2.1:7400", "192.0.2.2:7400"
	for _, c := range []struct{ lifetime, want string }{{"forever", "192.0.2.241:7400"}, {"3", was}} {
		cmd := exec.Command("ip", "-batch", "-")
		cmd.Stdin = strings.NewReader("link add name a type veth peer name b\nlink set dev a up\nlink set dev b up\nroute add 192.0.2.0/24 dev a\n" +
			"addr add 192.0.2.241/32 dev a valid_lft " + c.lifetime + " preferred_lft " + c.lifetime + "\n")
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Fatalf("%v: %s", err, out)
		}
		for _, others := range [][]string{{other}, nil} {
			if got := relocated(was, others); got != c.want {
				t.Errorf("lifetime %s, members %v: %s, want %s", c.lifetime, others, got, c.want)
			}
		}
		if err := exec.Command("ip", "link", "del", "dev", "a").Run(); err != nil {
			t.Fatal(err)
		}
	}
}
