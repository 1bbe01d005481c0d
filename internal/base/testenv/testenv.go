// Package testenv checks and provides what tests require of the machine. A test with a missing
// requirement is skipped, or fails if UNUM_TEST_REQUIRE is set, as it is in CI.
package testenv

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/slowdown"
)

// Missing ends a test because the machine lacks what the text says.
func Missing(t testing.TB, format string, args ...any) {
	t.Helper()
	if os.Getenv("UNUM_TEST_REQUIRE") != "" {
		t.Fatalf("missing, and UNUM_TEST_REQUIRE is set: "+format, args...)
		return
	}
	t.Skipf(format, args...)
}

// Root ends a test that is not run by root; why says what it needs root for.
func Root(t testing.TB, why string) {
	t.Helper()
	if os.Geteuid() != 0 {
		Missing(t, "needs root: %s", why)
	}
}

// Program ends a test on a machine without the program.
func Program(t testing.TB, name string) {
	t.Helper()
	if _, err := exec.LookPath(name); err != nil {
		Missing(t, "needs %s: %v", name, err)
	}
}

// CRIU ends a test that cannot use CRIU, and else returns it: testenv.CRIU(t, criu.Find). It is
// given find because the tests of package criu import this one.
func CRIU[Tool any](t testing.TB, find func() (Tool, error)) Tool {
	t.Helper()
	Root(t, "for CRIU")
	tool, err := find()
	if err != nil {
		Missing(t, "needs CRIU, which scripts/deps test installs: %v", err)
	}
	return tool
}

// LabVariable holds the prefix by which scripts/testrun recognises the labs of its source tree.
const LabVariable = "UNUM_TEST_LABS"

// LabName returns a lab's name that no other process uses. The label has up to 16 characters, and distinguishes the
// labs of this process. scripts/testrun removes the labs with such names that a crash or an interruption has left.
func LabName(label string) string {
	return fmt.Sprintf("%s-%s-%d", cmp.Or(os.Getenv(LabVariable), "test"), label, os.Getpid())
}

// Await polls until a condition holds, and ends the test if that takes more than 30 seconds.
func Await(t testing.TB, what string, ok func() bool) {
	t.Helper()
	AwaitWithin(t, 30*time.Second, what, ok)
}

// AwaitWithin is Await for a condition that depends on a slow timer of the product.
func AwaitWithin(t testing.TB, limit time.Duration, what string, ok func() bool) {
	t.Helper()
	limit = slowdown.Timeout(limit)
	for end := time.Now().Add(limit); !ok(); time.Sleep(10 * time.Millisecond) {
		if time.Now().After(end) {
			t.Fatalf("not within %v: %s", limit, what)
		}
	}
}

// claims keeps what Address holds: a listener that nobody knows is closed by the
// garbage collector.
var claims sync.Map

// Address returns an address of this machine for a server that is stopped and
// started again: no outgoing connection, of whatever program, can come by its port
// meanwhile, and no other test, of this process or another, is given it.
func Address(t testing.TB) string {
	t.Helper()
	const file = "/proc/sys/net/ipv4/ip_local_port_range"
	b, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	var end int // from here on ports are for outgoing connections
	if _, err := fmt.Sscan(string(b), &end); err != nil || end <= 10000 {
		t.Fatalf("%s: %q: the ephemeral port range leaves no ports for test servers", file, b)
	}
	for range 1000 {
		port := 10000 + rand.IntN(end-10000)
		// An abstract name has one owner in a network namespace, as a port has. It
		// is held until this process ends.
		claim, err := net.Listen("unix", "@unum-test-port-"+strconv.Itoa(port))
		if err != nil {
			continue
		}
		l, err := net.Listen("tcp", net.JoinHostPort("", strconv.Itoa(port)))
		if err != nil {
			claim.Close()
			continue
		}
		l.Close()
		claims.Store(port, claim)
		return net.JoinHostPort("127.0.0.1", strconv.Itoa(port))
	}
	t.Fatal("no free port was found")
	return ""
}

// Self puts the test's own program at path, for every user to execute. Another
// process writes it: a child that this one forks meanwhile would hold it open for
// writing, and it could not be executed (ETXTBSY).
func Self(t testing.TB, path string) {
	t.Helper()
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	if out, err := exec.Command("install", "-m", "755", self, path).CombinedOutput(); err != nil {
		t.Fatalf("install %s: %v: %s", path, err, out)
	}
}
