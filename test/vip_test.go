package test

import (
	"bytes"
	"encoding/json"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/cluster/vip/claim"
)

// floating is a lab of three with a floating address.
type floating struct {
	*cluster
	addr string
}

// labNode is a node in a lab's state file.
type labNode struct {
	Name string
	Addr netip.Addr
	Proc struct{ Pid int }
}

func (c *cluster) labNodes() []labNode {
	var s struct{ Nodes []labNode }
	b, err := os.ReadFile("/var/lib/unum-lab/" + c.name + "/state.json")
	if err == nil {
		err = json.Unmarshal(b, &s)
	}
	if err != nil {
		c.t.Error(err)
	}
	return s.Nodes
}

// watchAddress chooses a free address, samples all nodes, and fails the test if two have it at once.
func watchAddress(c *cluster) floating {
	t, a := c.t, c.labNodes()[0].Addr.As4()
	a[3] = 241
	f := floating{c, netip.AddrFrom4(a).String()}
	var sampler sync.WaitGroup
	t.Cleanup(sampler.Wait)
	sampler.Go(func() {
		for tick := time.Tick(10 * time.Millisecond); t.Context().Err() == nil; <-tick {
			// One round may see both ends of a hand-over, but the next cannot see it again.
			if first := f.holders(); len(first) > 1 && len(f.holders()) > 1 {
				t.Errorf("%v have the address at once", first)
				return
			}
		}
	})
	return f
}

// upFloating gives the address to the share "floats".
func upFloating(t *testing.T) floating {
	f := watchAddress(up(t, 3))
	f.must("n1", "install -d -o nobody /unum/floats && UNUM share add floats /unum/floats --webdav --address "+f.addr)
	return f
}

// holders asks the nodes' kernels which of them have the address.
func (f floating) holders() (names []string) {
	for _, n := range f.labNodes() {
		if routes, _ := os.ReadFile(fmt.Sprintf("/proc/%d/net/fib_trie", n.Proc.Pid)); bytes.Contains(routes, []byte(" "+f.addr+"\n")) {
			names = append(names, n.Name)
		}
	}
	return names
}

// holder waits until a node other than not has the address.
func (f floating) holder(not string) (name string) {
	f.t.Helper()
	if !holdsOften(time.Minute, func() bool {
		name = strings.Join(f.holders(), ",")
		return name != "" && name != not
	}) {
		f.t.Fatalf("no node but %q has the address", not)
	}
	return name
}

// holdsOften is holds with a resolution that shows how long a hand-over takes.
func holdsOften(limit time.Duration, ok func() bool) bool {
	for end := time.Now().Add(limit); time.Now().Before(end); time.Sleep(10 * time.Millisecond) {
		if ok() {
			return true
		}
	}
	return false
}

// answers waits until a client on a node reaches the service. The node's ARP cache may name an earlier holder, and
// would do so for longer than this waits.
func (f floating) answers(from string) {
	f.t.Helper()
	until(f.t, from+" reaches the address", 20*time.Second, func() bool {
		_, code := f.sh(from, "timeout 1 bash -c ': < /dev/tcp/"+f.addr+"/7403'")
		return code == 0
	})
}

// takeover injects a fault into the holder, waits for its successor, and mends the fault.
func (f floating) takeover(fault string) {
	f.t.Helper()
	nodes := []string{"n1", "n2", "n3"}
	was := f.holder("")
	others := slices.DeleteFunc(slices.Clone(nodes), func(n string) bool { return n == was })
	for _, n := range others {
		f.answers(n)
	}
	mend := "start"
	var stopping sync.WaitGroup
	switch fault {
	case "cut":
		f.lab("cut", was)
		mend = "heal"
	case "pause":
		f.lab("pause", "--daemon", was)
		mend = "resume"
	case "kill":
		f.lab("kill", was)
	case "down":
		stopping.Go(func() { f.sh(was, "UNUM down") })
		holdsOften(time.Minute, func() bool { return !slices.Contains(f.holders(), was) })
	}
	began := time.Now()
	now := f.holder(was)
	f.t.Logf("%s %s: %s has the address after %v", fault, was, now, time.Since(began).Round(time.Millisecond))
	for _, n := range others {
		f.answers(n)
	}
	stopping.Wait()
	f.lab(mend, was)
	f.healthyOn(f.t, "after "+fault, nodes...)
	f.answers(was)
}

// survivesElection cuts off the cluster state's leader, and reports whether another holder kept the address.
func (f floating) survivesElection() bool {
	leader := ""
	until(f.t, "a leader that is not the holder", 3*time.Minute, func() bool {
		holder := f.holder("")
		for _, m := range f.members(holder) {
			if m.Alive && slices.Contains(m.Leads, int(ids.RecordGroup)) {
				leader = m.Hostname
			}
		}
		if leader == holder {
			f.takeover("down")
		}
		return leader != "" && leader != holder
	})
	holder := f.holder("")
	f.lab("cut", leader)
	lost := holdsOften(2*claim.Lifetime, func() bool { return !slices.Contains(f.holders(), holder) })
	f.t.Logf("the leader %s was cut off; %s lost the address: %v", leader, holder, lost)
	f.lab("heal")
	f.healthyOn(f.t, "after an election", "n1", "n2", "n3")
	return !lost
}

// refusesUsedAddress: another machine's address cannot become a floating one.
func (f floating) refusesUsedAddress() {
	used := netip.MustParseAddr(f.addr).Next().String()
	f.must("n2", "ip addr add "+used+"/32 dev eth0")
	if out, code := f.sh("n1", "UNUM share add taken /unum/floats --webdav --address "+used); code == 0 || !strings.Contains(out, "choose a free address") {
		f.t.Errorf("an address in use: exit code %d: %s", code, out)
	}
}

// remove removes the share, which must leave neither the address nor its record.
func (f floating) remove() {
	f.must("n1", "UNUM share remove floats")
	until(f.t, "the address and its record are gone", time.Minute, func() bool {
		return len(f.holders()) == 0 && !strings.Contains(f.must("n1", "UNUM record list floating/"), f.addr)
	})
}

// TestFloatingAddress injects each fault, three times in the torture tier.
func TestFloatingAddress(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Gateways)
	t.Parallel()
	f := upFloating(t)
	f.refusesUsedAddress()
	for _, fault := range slices.Repeat([]string{"pause", "cut", "kill", "down"}, testenv.Pick(1, 1, 3)) {
		f.takeover(fault)
	}
	kept := 0
	for range 6 {
		if f.survivesElection() {
			kept++
		}
	}
	if kept < 4 { // a split vote outlasts the lifetime
		t.Errorf("the address survived %d of 6 elections", kept)
	}
	f.remove()
}
