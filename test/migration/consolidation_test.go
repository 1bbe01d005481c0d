package migration

import (
	"encoding/json"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/lab"
	"github.com/unum-os/unum/test/harness"
)

// powerLab is a lab of three storage nodes and the compute-only nodes n4 and n5, with room for one task each.
type powerLab struct{ *harness.Cluster }

func upPowerLab(t *testing.T) powerLab {
	c := powerLab{harness.Up(t, 3, "--no-store", "2", "--resources", "cpus=1,mem=1GiB")}
	c.InstallCommands("n1")
	c.Must("n1", "mkdir -m 1777 /unum/q")
	return c
}

// asleep returns the nodes that the lab has really suspended.
func (c powerLab) asleep() string {
	out, errOut, _ := c.Unum(harness.HangLimit, "lab", "status", "--name", c.Name, "--json")
	var st struct {
		Nodes []struct{ Name, Power string }
	}
	if err := json.Unmarshal([]byte(out), &st); err != nil {
		c.T.Fatal(err, errOut)
	}
	var names []string
	for _, n := range st.Nodes {
		if n.Power == "asleep" {
			names = append(names, n.Name)
		}
	}
	return strings.Join(names, " ")
}

// await waits until the cluster and the lab agree that exactly these nodes sleep. It polls slowly, because polling is load.
func (c powerLab) await(want string) {
	c.T.Helper()
	c.QUntil("n1", `sleep 0.3; echo $(unum nodes | awk '/asleep/ {print $1} /draining|waking/')`, want)
	harness.Until(c.T, "the lab has suspended "+want, harness.HangLimit, func() bool { return c.asleep() == want })
}

// says waits until the status of a node matches a pattern.
func (c powerLab) says(node, pattern string) {
	c.T.Helper()
	c.QUntil("n1", "sleep 0.3; unum power status | awk '$1 == \""+node+"\" {print /"+pattern+"/ ? 1 : $0}'", "1")
}

// flood submits tasks that end only when some number of nodes have run one, and returns those nodes.
func (c powerLab) flood(name, nodes string) string {
	return c.Q("n1", "mkdir "+name+"; cd "+name+`; unum wait $(unum submit --array 1-20 sh -c 'touch $(cat /proc/sys/kernel/hostname)
		until test $(ls | wc -l) -ge `+nodes+`; do sleep 0.3; done'); echo *`)
}

func TestConsolidation(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Migration)
	t.Parallel()
	c := upPowerLab(t)
	c.QWant("n1", "ls -A /sys/power /run/systemd 2>/dev/null | grep -v : | wc -w", "0") // no way to suspend the real machine
	for _, command := range []string{"auto", "off", "status", "sleep n4", "wake n4"} {
		c.QFails("n1", harness.AsUser(4001)+"unum power "+command, 125, "administrator")
	}
	c.QFails("n1", "unum power sleep n2", 125, "stores files")
	c.QFails("n1", "unum power auto --idle 0", 125, "at least")
	c.QFails("n1", "unum power auto --dry-run", 0, "is off", "stores files")

	c.Q("n1", "unum power auto --idle 1s")
	c.await("n4 n5")
	c.Q("n1", "unum power auto --idle 1h")
	c.QWant("n1", "unum status | grep -E '^(warning|error).*n[45]' || :", "")
	if got := c.flood("flood", "5"); got != "n1 n2 n3 n4 n5" {
		t.Errorf("the flood ran on %s", got)
	}
}

func TestConsolidationFaults(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Migration)
	t.Parallel()
	for name, test := range map[string]func(powerLab){
		"obstacles": powerLab.obstacles, "packing": powerLab.packing, "demand": powerLab.demand, "failures": powerLab.failures,
		"command": powerLab.wakeCommand, "replicas": powerLab.replicas,
	} {
		if name == "demand" || name == "packing" || testenv.Runs(testenv.Torture) {
			t.Run(name, func(t *testing.T) { test(upPowerLab(t)) })
		}
	}
}

func (c powerLab) obstacles() {
	c.InstallCommands("n4")
	const hold = ` sh -c 'touch held; until test -e go; do sleep 0.3; done; rm go held' >/dev/null 2>&1 </dev/null &`
	for why, command := range map[string]string{
		"shared files open": "flock lock", "home of an attached job": "unum run --on n2", "started with --on": "unum run --detach --on n4",
	} {
		c.Q("n4", command+hold)
		c.QUntil("n1", "ls held", "held")
		c.QFails("n1", "unum power sleep n4", 125, why)
		c.Q("n1", "touch go")
		c.says("n4", "load is low")
	}

	booked := c.Q("n1", "unum submit --on n4 --begin +1h --time 1m --deadline +2h true")
	c.QFails("n1", "unum power sleep n4", 125, "deadline")
	c.Q("n1", "unum kill "+booked)

	// A node that is woken by hand or reboots returns to work, unless it is drained.
	c.Q("n1", "unum drain n4; unum power sleep n4; unum power sleep n5")
	c.await("n4 n5")
	c.QFails("n1", "unum run --on n5 true", 125, "asleep")
	c.Lab("wake", "n4")
	c.Lab("kill", "n5")
	c.Lab("start", "n5")
	c.await("")
	c.Q("n1", harness.AsUser(4001)+"unum run --on n5 true")
	c.QFails("n1", harness.AsUser(4001)+"unum run --on n4 true", 125, "drained")

	c.Lab("suspend", "n5")
	c.Q("n1", "unum power wake n5; unum run --on n5 true")
}

func (c powerLab) packing() {
	c.Q("n1", "for n in 1 2 3 5; do unum drain n$n; done")
	task := c.Q("n1", "unum submit --movable sleep 3600")
	c.QUntil("n1", harness.CountStates(task), "1 R")
	c.Q("n1", "unum undrain n5")
	c.QFails("n1", "unum power sleep n4", 125, "it would go on using this node's files")

	// The queue moves the task to n5. That node can be emptied, but n4 stays awake for the task's files.
	c.Q("n1", "unum wait $(unum submit --on n4 true)")
	c.QFails("n1", "unum power sleep n4", 125, "job "+task+" uses its files")
	c.Q("n1", "for n in 1 2 3; do unum undrain n$n; done; unum power sleep n5")
	c.await("n5")
	c.QFails("n1", "unum why "+task, 0, "save power")
	c.QFails("n1", "unum kill "+task+"; unum wait "+task, 143)
	c.Q("n1", "unum power wake n5; unum power auto --idle 2s")
	c.await("n4 n5")
	c.Q("n1", "unum power off")
	c.await("")
}

func (c powerLab) demand() {
	const onlyGuests = "--not-on n1 --not-on n2 --not-on n3 "
	c.Q("n1", "unum power auto --idle 1h; unum power sleep n4")
	for _, command := range []string{
		"unum run --on n5 true", "unum run --not-on n4 " + onlyGuests + "true",
		"unum wait $(unum submit --on n5 true)", "unum wait $(unum submit --on n5 --time 1m --deadline +1h true)",
	} {
		c.says("n5", "load is low")
		c.Q("n1", "unum power sleep n5; "+command)
		c.await("n4")
	}
	job := c.Q("n1", "unum run --detach --restart "+onlyGuests+"sleep 3600")
	c.Lab("kill", "n5")
	c.QUntil("n1", "sleep 0.3; unum ps | awk '$1 == "+job+" {print $2, $4}'", "n4 running(2)")
}

func (c powerLab) failures() {
	c.Must("n4", "mv /run/unum-lab-suspend /run/broken")
	c.Q("n1", "unum power auto --idle 1s --timeout 15s")
	c.says("n4", "did not suspend")
	c.await("n5")
	c.QFails("n1", "unum status", 0, "power-failed", "did not suspend")
	c.Must("n4", "mv /run/broken /run/unum-lab-suspend")
	c.Q("n1", "unum power auto")
	c.await("n4 n5")

	c.Lab("cut", "n4") // the magic packet does not reach it
	c.Q("n1", "unum power auto --idle 1h")
	c.QWant("n1", "id=$(unum submit --on n4,n5 cat /proc/sys/kernel/hostname); unum wait $id; unum logs $id", "n5")
	c.QFails("n1", "unum status", 0, "power-failed", "n4", "did not wake")
	c.Lab("heal")
	c.Lab("wake", "n4")
	c.says("n4", "awake.*did not wake")

	// A sleeper wakes to stand in for a lost voter, also under a new leader.
	c.Q("n1", "unum power sleep n4; unum power sleep n5")
	c.Lab("kill", "n1")
	c.QUntil("n2", "sleep 0.3; UNUM power status | grep -c '^n4.*awake.*voter'", "1")
}

// restartWith restarts a node's daemon with other settings than the lab's.
func (c powerLab) restartWith(node, flags string) {
	c.Must(node, "UNUM down && UNUM up -d --config '' --share 0.34 "+flags+" >/dev/null 2>&1 </dev/null")
}

func (c powerLab) wakeCommand() {
	suspends := "--suspend-command '" + lab.SuspendCommand + "'"
	c.restartWith("n4", suspends)
	c.restartWith("n5", suspends+" --wake command")
	c.says("n4", "Wake-on-LAN is not enabled")
	c.says("n5", "no setting wake-command")
	c.QFails("n1", "unum power sleep n5", 125, "could not be woken")

	c.restartWith("n3", "--wake-command 'echo $UNUM_WAKE_NODE $UNUM_WAKE_HOST > /run/woken'")
	c.says("n5", "load is low")
	c.Q("n1", "unum power sleep n5; unum power wake n5 > result 2>&1 </dev/null &")
	c.QUntil("n3", "cat /run/woken", "n5 n5")
	c.Lab("wake", "n5")
	c.QUntil("n1", "cat result", "n5 is awake")
}

func (c powerLab) replicas() {
	c.Q("n1", "unum power auto --idle 1s")
	c.await("n4 n5")
	c.Q("n1", "unum service create web --replicas 4 --host-network --port 8080:8081 -- python3 -m http.server 8081")
	c.says("n4", "awake.*replica of service web")
	c.await("n5")
	c.Q("n1", "unum service remove web")
	c.await("n4 n5")
}
