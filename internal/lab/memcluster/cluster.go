package memcluster

import (
	"bytes"
	"fmt"
	"net/netip"
	"os"
	"sync"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/node"
)

const (
	// settleLimit bounds the wait for a cluster without faults to work.
	settleLimit = 2 * time.Minute
	// pollEvery is the simulated time between two tests of a condition.
	pollEvery = 100 * time.Millisecond
	// logsShown is how many bytes from the end of the daemons' log a failed test prints.
	logsShown = 64 << 10
)

// Cluster is a set of machines and their network.
type Cluster struct {
	Network  *Network
	Machines []*Machine // in the order of their IDs, from n1 on

	t     *testing.T
	logMu sync.Mutex
	log   bytes.Buffer
}

// Up creates a cluster of server nodes, and returns when all can use files. It must be called within Test.
func Up(t *testing.T, nodes int) *Cluster {
	t.Helper()
	c := &Cluster{Network: newNetwork(), t: t}
	t.Cleanup(c.showLog)
	for i := range nodes {
		dir, err := os.MkdirTemp("", "") // for the parts that bypass the disk seam, although they do not run
		c.must(err)
		m := &Machine{ID: ids.Node(i + 1), cluster: c, dir: dir, addr: netip.AddrFrom4([4]byte{192, 0, 2, byte(i + 1)}), disk: disk.NewMem()}
		m.disk.SetSize(diskSize)
		cfg := m.config(&daemon{sockets: &sockets{Network: c.Network, host: m.addr}})
		if i == 0 {
			c.must(node.Found(cfg))
		} else {
			first := c.Machines[0]
			token, err := first.Node().NewToken(t.Context())
			c.must(err)
			c.must(node.Join(t.Context(), cfg, first.address(), token))
		}
		c.Machines = append(c.Machines, m)
		m.Start()
		c.Await(fmt.Sprint(m.ID, " has a session"), m.Node().HasSession)
	}
	c.Await("the root volume has its voters", func() bool { _, voters := c.Machines[0].Node().RootGroup(); return len(voters) >= min(nodes, 3) })
	c.AwaitSessions()
	return c
}

func (c *Cluster) must(err error) {
	c.t.Helper()
	if err != nil {
		c.t.Fatal(err)
	}
}

// Await polls until a condition holds.
func (c *Cluster) Await(what string, holds func() bool) {
	c.t.Helper()
	for end := time.Now().Add(settleLimit); !holds(); time.Sleep(pollEvery) {
		if time.Now().After(end) {
			c.t.Fatalf("not within %v: %s", settleLimit, what)
		}
	}
}

// AwaitSessions waits until all nodes have a valid session.
func (c *Cluster) AwaitSessions() {
	c.t.Helper()
	for _, m := range c.Machines {
		c.Await(fmt.Sprint(m.ID, " has a session"), m.Node().HasSession)
	}
}

// Leader returns the machine that most running nodes take for the root volume's leader, or else the first.
func (c *Cluster) Leader() *Machine {
	votes, best := map[ids.Node]int{}, c.Machines[0]
	for _, m := range c.Machines {
		if m.Running() {
			leader, _ := m.Node().RootGroup()
			votes[leader]++
		}
	}
	for _, m := range c.Machines {
		if votes[m.ID] > votes[best.ID] {
			best = m
		}
	}
	return best
}

// Others returns all machines but one.
func (c *Cluster) Others(but *Machine) (others []*Machine) {
	for _, m := range c.Machines {
		if m != but {
			others = append(others, m)
		}
	}
	return others
}

// Log returns what all daemons have logged, in order.
func (c *Cluster) Log() []byte {
	c.logMu.Lock()
	defer c.logMu.Unlock()
	return bytes.Clone(c.log.Bytes())
}

// Logf adds a line to that log.
func (c *Cluster) Logf(format string, args ...any) {
	c.logMu.Lock()
	defer c.logMu.Unlock()
	fmt.Fprintf(&c.log, "time=%s ==== %s\n", time.Now().Format("2006-01-02T15:04:05.000Z07:00"), fmt.Sprintf(format, args...))
}

func (c *Cluster) showLog() {
	if log := c.Log(); c.t.Failed() {
		c.t.Logf("the daemons' log ends with:\n%s", log[max(0, len(log)-logsShown):])
	}
}
