package harness

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"
	"time"
)

// UpForClientJobs makes a lab with the storage nodes n1 and n2, and the client n3, whose root is logged in as ana.
func UpForClientJobs(t *testing.T) *Cluster {
	t.Helper()
	c := Up(t, 2, "--clients", "1", "--resources", "cpus=2,mem=2GiB")
	c.InstallCommands("n1")
	c.InstallCommands("n3")
	c.Must("n1", "mkdir -m 1777 /unum/q /unum/term && UNUM user add ana --uid 4001 --groups 4100")
	if out, code := c.Sh("n3", "cd /; UNUM run true"); code != 125 || !strings.Contains(out, "unum login") {
		t.Errorf("before a login: exit code %d and %q", code, out)
	}
	c.Must("n3", "echo "+c.Q("n1", "unum user invite ana")+" | UNUM login")
	c.QUntil("n3", "pwd", "/unum/q")
	return c
}

// UpWithClient makes a lab of storage nodes and one client, whose name it returns. User ana (UID 1000) is logged
// in there and owns /unum/ana. On the client, both root and AsUID(1000, ...) act as her.
func UpWithClient(t *testing.T, nodes int, flags ...string) (c *Cluster, client string) {
	t.Helper()
	c = Up(t, nodes, append([]string{"--clients", "1"}, flags...)...)
	c.Lab("login")
	return c, fmt.Sprint("n", nodes+1)
}

// OfflineVolume creates a volume for ana that allows offline work, and has the laptops keep it.
func (c *Cluster) OfflineVolume(name, fill string, laptops ...string) {
	c.T.Helper()
	c.Must("n1", fmt.Sprintf("UNUM volume create %s && UNUM volume set %[1]s --offline yes && chown 1000:1000 /unum/%[1]s", name))
	c.RunAsAna("n1", name, fill)
	for _, l := range laptops {
		c.AwaitOffline(l, name, "connected")
		c.Must(l, "UNUM keep /unum/"+name)
	}
}

// RunAsAna runs a script as ana in a directory of /unum, and returns its output.
func (c *Cluster) RunAsAna(node, dir, script string) string {
	c.T.Helper()
	const env = "export HOME=/nonexistent GIT_AUTHOR_NAME=ana GIT_COMMITTER_NAME=ana EMAIL=ana@example.org"
	return strings.TrimSpace(c.Must(node, AsUID(1000, fmt.Sprintf("set -e; %s; cd /unum/%s; %s", env, dir, script))))
}

// OfflineState is a volume as unum offline --json shows it.
type OfflineState struct {
	Name, State, Problem string
	Changes, Conflicts   int
	Bytes                int64
}

// OfflineState returns a volume's state on a laptop. If the command fails, Problem holds its output.
func (c *Cluster) OfflineState(laptop, volume string) (s OfflineState) {
	var list struct{ Volumes []OfflineState }
	if out, code := c.Sh(laptop, "UNUM offline --json"); code != 0 || json.Unmarshal([]byte(out), &list) != nil {
		s.Problem = out
	}
	for _, v := range list.Volumes {
		if v.Name == volume {
			s = v
		}
	}
	return s
}

// AwaitOffline waits until a volume is in a state on a laptop.
func (c *Cluster) AwaitOffline(laptop, volume, state string) (s OfflineState) {
	c.T.Helper()
	if !Holds(90*time.Second, func() bool { s = c.OfflineState(laptop, volume); return s.State == state }) {
		c.T.Fatalf("volume %s is not %s on %s: %+v", volume, state, laptop, s)
	}
	return s
}

// GoOffline cuts a laptop off, and waits until it works on its local copy of a volume.
func (c *Cluster) GoOffline(laptop, volume string) {
	c.T.Helper()
	c.Lab("cut", laptop)
	c.AwaitOffline(laptop, volume, "offline")
}
