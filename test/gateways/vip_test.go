package gateways

import (
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/cluster/vip/claim"
	"github.com/unum-os/unum/test/harness"
)

// upFloating gives the address to the share "floats".
func upFloating(t *testing.T) harness.FloatingLab {
	f := harness.WatchAddress(harness.Up(t, 3))
	f.Must("n1", "install -d -o nobody /unum/floats && UNUM share add floats /unum/floats --webdav --address "+f.Addr)
	return f
}

// answers waits until a client on a node reaches the service. The node's ARP cache may name an earlier holder, and
// would do so for longer than this waits.
func answers(f harness.FloatingLab, from string) {
	f.T.Helper()
	harness.Until(f.T, from+" reaches the address", 20*time.Second, func() bool {
		_, code := f.Sh(from, "timeout 1 bash -c ': < /dev/tcp/"+f.Addr+"/7403'")
		return code == 0
	})
}

// takeover injects a fault into the holder, waits for its successor, and mends the fault.
func takeover(f harness.FloatingLab, fault string) {
	f.T.Helper()
	nodes := []string{"n1", "n2", "n3"}
	was := f.Holder("")
	others := slices.DeleteFunc(slices.Clone(nodes), func(n string) bool { return n == was })
	for _, n := range others {
		answers(f, n)
	}
	mend := "start"
	var stopping sync.WaitGroup
	switch fault {
	case "cut":
		f.Lab("cut", was)
		mend = "heal"
	case "pause":
		f.Lab("pause", "--daemon", was)
		mend = "resume"
	case "kill":
		f.Lab("kill", was)
	case "down":
		stopping.Go(func() { f.Sh(was, "UNUM down") })
		harness.HoldsOften(time.Minute, func() bool { return !slices.Contains(f.Holders(), was) })
	}
	began := time.Now()
	now := f.Holder(was)
	f.T.Logf("%s %s: %s has the address after %v", fault, was, now, time.Since(began).Round(time.Millisecond))
	for _, n := range others {
		answers(f, n)
	}
	stopping.Wait()
	f.Lab(mend, was)
	f.AwaitHealthy(f.T, "after "+fault, nodes...)
	answers(f, was)
}

// survivesElection cuts off the cluster state's leader, and reports whether another holder kept the address.
func survivesElection(f harness.FloatingLab) bool {
	leader := ""
	harness.Until(f.T, "a leader that is not the holder", 3*time.Minute, func() bool {
		holder := f.Holder("")
		for _, m := range f.Members(holder) {
			if m.Alive && slices.Contains(m.Leads, int(ids.RecordGroup)) {
				leader = m.Hostname
			}
		}
		if leader == holder {
			takeover(f, "down")
		}
		return leader != "" && leader != holder
	})
	holder := f.Holder("")
	f.Lab("cut", leader)
	lost := harness.HoldsOften(2*claim.Lifetime, func() bool { return !slices.Contains(f.Holders(), holder) })
	f.T.Logf("the leader %s was cut off; %s lost the address: %v", leader, holder, lost)
	f.Lab("heal")
	f.AwaitHealthy(f.T, "after an election", "n1", "n2", "n3")
	return !lost
}

// refusesUsedAddress: another machine's address cannot become a floating one.
func refusesUsedAddress(f harness.FloatingLab) {
	used := netip.MustParseAddr(f.Addr).Next().String()
	f.Must("n2", "ip addr add "+used+"/32 dev eth0")
	if out, code := f.Sh("n1", "UNUM share add taken /unum/floats --webdav --address "+used); code == 0 || !strings.Contains(out, "choose a free address") {
		f.T.Errorf("an address in use: exit code %d: %s", code, out)
	}
}

// remove removes the share, which must leave neither the address nor its record.
func remove(f harness.FloatingLab) {
	f.Must("n1", "UNUM share remove floats")
	harness.Until(f.T, "the address and its record are gone", time.Minute, func() bool {
		return len(f.Holders()) == 0 && !strings.Contains(f.Must("n1", "UNUM record list floating/"), f.Addr)
	})
}

// TestFloatingAddress injects each fault, three times in the torture tier.
func TestFloatingAddress(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Gateways)
	t.Parallel()
	f := upFloating(t)
	refusesUsedAddress(f)
	for _, fault := range slices.Repeat([]string{"pause", "cut", "kill", "down"}, testenv.Pick(1, 1, 3)) {
		takeover(f, fault)
	}
	kept := 0
	for range 6 {
		if survivesElection(f) {
			kept++
		}
	}
	if kept < 4 { // a split vote outlasts the lifetime
		t.Errorf("the address survived %d of 6 elections", kept)
	}
	remove(f)
}
