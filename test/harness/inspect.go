package harness

import (
	"encoding/json"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/control/view"
)

// ListeningPorts asks a node's kernel for the ports on which the node listens.
func (c *Cluster) ListeningPorts(node string) (tcp, udp []int) {
	c.T.Helper()
	read := func(files, state string) (ports []int) {
		seen := map[int]bool{}
		for line := range strings.SplitSeq(c.Must(node, "cat "+files), "\n") {
			f := strings.Fields(line)
			if len(f) < 4 || !strings.Contains(f[1], ":") || state != "" && f[3] != state {
				continue
			}
			_, hex, _ := strings.Cut(f[1], ":")
			n, err := strconv.ParseInt(hex, 16, 32)
			if err == nil && !seen[int(n)] {
				seen[int(n)] = true
				ports = append(ports, int(n))
			}
		}
		return ports
	}
	return read("/proc/net/tcp /proc/net/tcp6", "0A"), read("/proc/net/udp /proc/net/udp6", "")
}

// Member is a node as `unum nodes --json` shows it.
type Member struct {
	ID, Hostname, State, Version string
	Alive                        bool
	Leads                        []int
}

// Members returns the nodes as one of them lists them, or nil if that node does not answer.
func (c *Cluster) Members(node string) []Member {
	r := c.Run(node, "UNUM nodes --json")
	var ms []Member
	if r.Code != 0 || json.Unmarshal([]byte(r.Out), &ms) != nil {
		return nil
	}
	return ms
}

// RootLeader returns the node that leads the root volume.
func (c *Cluster) RootLeader(asked string) string {
	c.T.Helper()
	lead := ""
	Until(c.T, "somebody leads", 60*time.Second, func() bool {
		for _, m := range c.Members(asked) {
			if m.Alive && slices.Contains(m.Leads, 2) {
				lead = m.Hostname
			}
		}
		return lead != ""
	})
	return lead
}

// AwaitHealthy waits until each of the nodes reports that it is healthy.
func (c *Cluster) AwaitHealthy(t *testing.T, what string, nodes ...string) {
	t.Helper()
	for _, n := range nodes {
		var last Result
		for end := time.Now().Add(60 * time.Second); ; time.Sleep(100 * time.Millisecond) {
			if last = c.Run(n, "UNUM status --healthy"); last.Code == 0 {
				break
			}
			if time.Now().After(end) {
				t.Fatalf("%s: %s is not healthy: %v", what, n, last)
			}
		}
	}
}

// JobsByID returns the jobs as a node shows them, ended ones too; none if it does not answer.
func (c *Cluster) JobsByID(node string) map[uint64]Job {
	r := c.Run(node, "UNUM ps --all --json")
	var all []Job
	if r.Code != 0 || json.Unmarshal([]byte(r.Out), &all) != nil {
		return nil
	}
	out := map[uint64]Job{}
	for _, j := range all {
		out[j.ID] = j
	}
	return out
}

// AwaitCondition waits until a node reports a health condition.
func (c *Cluster) AwaitCondition(node, code string) {
	c.T.Helper()
	Until(c.T, node+" reports "+code, 40*time.Second, func() bool { return strings.Contains(c.Run(node, "UNUM status").Out, " "+code+": ") })
}

// Volumes returns the volumes as a node lists them.
func (c *Cluster) Volumes(node string) (all []view.VolumeJSON) {
	c.T.Helper()
	if err := json.Unmarshal([]byte(c.Must(node, "unum volume list --json")), &all); err != nil {
		c.T.Fatal(err)
	}
	return all
}

// VolumeNamed returns a volume as a node lists it, once it has a leader.
func (c *Cluster) VolumeNamed(node, name string) (v view.VolumeJSON) {
	c.T.Helper()
	Until(c.T, "volume "+name+" has a leader", time.Minute, func() bool {
		all := c.Volumes(node)
		v = all[slices.IndexFunc(all, func(v view.VolumeJSON) bool { return v.Name == name })]
		return v.Leader != ""
	})
	return v
}

// Job is a job as unum ps --json shows it.
type Job struct {
	ID          uint64 `json:"id"`
	Node        string `json:"node"`
	State       string `json:"state"`
	Command     string `json:"command"`
	Incarnation int    `json:"incarnation"`
	ExitCode    int    `json:"exit_code"`
	Past        string `json:"past"`
}

// Jobs runs a subcommand that prints jobs as JSON, and returns them.
func (c *Cluster) Jobs(node, verb string) (out []Job) {
	c.T.Helper()
	s := c.Must(node, "UNUM "+verb)
	if err := json.Unmarshal([]byte(s), &out); err != nil {
		c.T.Fatalf("%s: %v: %s", verb, err, s)
	}
	return out
}

// StateLeader returns the node that leads the cluster state.
func (c *Cluster) StateLeader(asked string) (leader string) {
	c.T.Helper()
	Until(c.T, "a node leads the cluster state", time.Minute, func() bool {
		for _, m := range c.Members(asked) {
			if m.Alive && slices.Contains(m.Leads, 1) {
				leader = m.Hostname
			}
		}
		return leader != ""
	})
	return leader
}

// Space is what df reports, in MiB.
type Space struct{ Size, Used, Avail int }

// Space runs df on a path in a node.
func (c *Cluster) Space(node, path string) (r Space) {
	c.T.Helper()
	out := c.Must(node, "df -BM --output=size,used,avail "+path+" | tail -1 | tr -d M")
	if n, err := fmt.Sscan(out, &r.Size, &r.Used, &r.Avail); n != 3 {
		c.T.Fatalf("df says %q: %v", out, err)
	}
	return r
}

// LabNode is a node in a lab's state file.
type LabNode struct {
	Name string
	Addr netip.Addr
	Proc struct{ Pid int }
}

// LabNodes reads the nodes from the lab's state file.
func (c *Cluster) LabNodes() []LabNode {
	var s struct{ Nodes []LabNode }
	b, err := os.ReadFile("/var/lib/unum-lab/" + c.Name + "/state.json")
	if err == nil {
		err = json.Unmarshal(b, &s)
	}
	if err != nil {
		c.T.Error(err)
	}
	return s.Nodes
}
