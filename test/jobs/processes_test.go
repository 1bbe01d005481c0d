package jobs

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/job/migrate/criu"
	"github.com/unum-os/unum/test/harness"
)

type jobProcess struct {
	Job, PID, PPID json.Number
	Node, Command  string
}

// processes returns the list of a command like "unum ps 41".
func processes(c *harness.Cluster, node, ps string) (list []jobProcess) {
	c.T.Helper()
	if err := json.Unmarshal([]byte(c.Q(node, ps+" --json")), &list); err != nil {
		c.T.Fatal(err)
	}
	return list
}

// processTree is a job whose two shells write their PIDs to files, and log each USR1. The child has an argument that
// would clear a terminal.
const processTree = `log() { trap "echo $1 >> $2.log" USR1; echo $$ > $2.$1; while :; do sleep 0.1; done; }
[ "$2" ] && log child $1
sh $0 $1 "$(printf '\033[2J\n.')" &
log parent $1`

func TestProcesses(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Jobs)
	testenv.CRIU(t, criu.Find)
	t.Parallel()
	c := harness.UpForClientJobs(t)
	c.Lab("add")
	c.InstallCommands("n2")
	c.Q("n1", "cat > tree.sh <<'END'\n"+processTree+"\nEND")
	id := c.Q("n3", "unum run --detach --on n1 sh tree.sh a")
	c.QUntil("n3", "cat a.parent a.child | wc -l", "2")
	parent, child := c.Q("n3", "cat a.parent"), c.Q("n3", "cat a.child")

	signals := 0
	check := func(from, node string) {
		t.Helper()
		for _, ps := range []string{"unum ps " + id, "unum ps --processes"} {
			got := ""
			for _, p := range processes(c, from, ps) {
				if string(p.PID) == parent || string(p.PID) == child {
					got += fmt.Sprintln(p.Job, p.Node, p.PID, p.PPID, p.Command)
				}
			}
			if want := fmt.Sprintf("%s %s %s 1 sh tree.sh a\n%[1]s %[2]s %[4]s %[3]s sh tree.sh a \"\\x1b[2J\\n.\"\n", id, node, parent, child); got != want {
				t.Errorf("%s on %s:\n%swant\n%s", ps, from, got, want)
			}
		}
		c.Q(from, "unum kill -USR1 --pid \"$(printf '%s\\r' "+child+")\"")
		signals++
		c.QUntil(from, "echo $(uniq -c a.log)", fmt.Sprint(signals, " child"))
	}
	check("n3", "n1")
	check("n2", "n1")
	if table := c.Q("n2", "unum ps "+id); !strings.Contains(table, child) || strings.Contains(table, "\x1b") {
		t.Errorf("the table is %q", table)
	}
	c.Q("n1", "unum migrate "+id+" n2")
	check("n3", "n2")
	c.Lab("restart", "n2")
	c.QUntil("n1", "unum kill -0 --pid "+child+" && echo found", "found")
	c.QUntil("n3", "unum ps --processes >/dev/null && echo whole", "whole")
	check("n1", "n2")

	// Neither the shim, nor a process of the machine, nor another user's job can be reached.
	outside := c.Q("n2", "sleep 600 >/dev/null 2>&1 & echo $!")
	for _, pid := range []string{"1", outside} {
		c.QFails("n2", "unum kill -9 --pid "+pid, 1, "none of your jobs")
		c.QFails("n2", "unum kill -9 --pid "+pid+" "+id, 1, "has no process")
	}
	c.Q("n2", "kill "+outside)
	other := harness.AsUser(4002) + "unum "
	c.QFails("n1", other+"kill -9 --pid "+child, 1, "none of your jobs")
	c.QFails("n1", other+"kill -9 --pid "+child+" "+id, 1, "another user")
	c.QFails("n1", other+"ps "+id, 1, "another user")
	c.QWant("n1", other+"ps --processes --json", "[]")
	for _, bad := range []string{"0", "-1", "''", "1x", "'1 2'", "4294967297", "1 --pid 2", "1 2 3"} {
		c.QFails("n1", "unum kill --pid "+bad, 125, "--pid")
	}
	c.QFails("n1", "unum ps 999999", 1, "no job 999999")
	check("n3", "n2")

	// A node that does not answer may have the PID too.
	far := c.Q("n1", "unum run --detach --on n4 sleep 600")
	c.QUntil("n1", "unum ps "+far+" | grep -c 'sleep 600'", "1")
	c.Lab("cut", "n4")
	c.QUntil("n1", "unum ps --processes 2>&1 | grep -c 'incomplete: .*n4'", "1")
	c.QFails("n1", "unum ps --processes", 125, child)
	c.QFails("n1", "unum kill -0 --pid 299", 125, "n4")
	c.QFails("n1", "unum ps "+far, 125, "n4")
	c.QUntil("n1", "unum kill -0 --pid "+child+" "+id+" && echo found", "found")
	c.Lab("heal")

	c.QUntil("n3", "unum kill -9 --pid "+child+" && echo sent", "sent")
	c.QUntil("n3", "unum kill -0 --pid "+child+" 2>/dev/null; echo $?", "1")
	c.QFails("n3", "unum kill --pid "+parent+" && unum wait "+id, 143)
	c.QUntil("n3", "unum ps "+id+" 2>/dev/null; echo $?", "1")
}

func TestProcessesOfOtherDrivers(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Services)
	testenv.Program(t, "runc")
	t.Parallel()
	c := harness.UpWithImages(t)
	c.InstallCommands("n1")
	c.Must("n1", "mkdir -m 1777 /unum/q")

	c.Push("box:1", v1.Config{Cmd: []string{"sh", "-c", `trap 'echo $NAME >> /unum/q/log' USR1; sleep 999 & while :; do wait; done`}})
	c.Says("for s in a b; do $zora service create $s --image $reg/box:1 -e NAME=$s > /dev/null || exit; done", "")
	owner := harness.AsUser(4711) + "unum "
	c.QUntil("n1", owner+"ps --processes | grep -c '  sleep 999$'", "2")
	list := processes(c.HomeLab.Cluster, "n1", owner+"ps --processes")
	if len(list) != 4 || list[0].PID != "1" || list[1].PPID != "1" || list[2].PID != "1" { // without the monitor and runc
		t.Fatalf("the containers have the processes %v", list)
	}
	c.QFails("n1", owner+"kill -USR1 --pid 1", 1, "ambiguous", "job "+string(list[0].Job), "job "+string(list[2].Job))
	c.Q("n1", owner+"kill -USR1 --pid 1 "+string(list[2].Job))
	c.QUntil("n1", "wc -l < log", "1")

	// A set-user-ID program makes a process of the user's job another user's, as sudo does.
	c.Q("n1", "mkdir /run/setuid; mount -t tmpfs -o mode=755 none /run/setuid; install -o 4713 -m 4755 $(command -v setpriv) /run/setuid")
	id := c.Q("n1", owner+"run --detach --on n1 /run/setuid/setpriv --reuid 4713 sleep 998")
	c.QUntil("n1", "unum ps "+id+" | grep -c '  sleep 998$'", "1")
	c.QFails("n1", owner+"kill --pid "+string(processes(c.HomeLab.Cluster, "n1", "unum ps "+id)[0].PID), 1, "runs as another user")

	module := filepath.Join(c.Home, "spin.wasm")
	if err := os.WriteFile(module, harness.WasmModule(harness.WasmPrograms["spin"]), 0o644); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll("/var/tmp/unum-wasm-4712") })
	id = c.Q("n1", "cp "+module+" .; echo text > in; "+harness.AsUser(4712)+"unum run --detach spin.wasm")
	c.QUntil("n1", "unum logs "+id+" | grep -ac text", "1")
	if list = processes(c.HomeLab.Cluster, "n1", "unum ps "+id); len(list) != 1 || !strings.Contains(list[0].Command, "spin.wasm") {
		t.Fatalf("the module has the processes %v", list)
	}
	c.QFails("n1", harness.AsUser(4712)+"unum kill -9 --pid "+string(list[0].PID)+" && unum wait "+id, 137)

	c.TinyGuest("guest")
	id = c.Q("n1", "unum ps | awk 'NR > 1 { id = $1 } END { print id }'")
	c.QFails("n1", "unum ps "+id, 1, "virtual machine")
	c.QFails("n1", "unum kill --pid 1 "+id, 1, "virtual machine")
	c.QWant("n1", "unum ps --processes 2>&1 >/dev/null", "")
}
