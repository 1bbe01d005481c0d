package migration

import (
	"encoding/binary"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"

	"github.com/checkpoint-restore/go-criu/v8/crit/images/cpuinfo"
	"google.golang.org/protobuf/proto"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/job/migrate/criu"
	"github.com/unum-os/unum/test/harness"
)

// Parts of TestJobsMove in which a job or a node is in an odd state.

// stays has a job not move to n3, for a reason that is said.
func stays(c harness.MigrationLab, job string, says ...string) {
	c.T.Helper()
	out, code := c.Sh("n1", "UNUM migrate "+job+" n3")
	if code != 1 || slices.ContainsFunc(says, func(s string) bool { return !strings.Contains(out, s) }) {
		c.T.Errorf("code %d, want 1 and %q: %s", code, says, out)
	}
}

// sleeperStays has a process in uninterruptible sleep. Its job goes on where it is, and moves when it is awake.
func sleeperStays(c harness.MigrationLab) {
	job := begin(c, "asleep", "RUN /unum/bin/asleep")
	harness.Until(c.T, "it sleeps", harness.MigrationLimit, func() bool { _, code := c.Sh("n2", "pgrep -r D -x asleep"); return code == 0 })
	stays(c, job, "did not freeze", "the job continues on n2")
	c.Must("n1", "touch /unum/asleep/wake")
	c.AwaitFile("asleep/awake")
	c.Migrate(job, "n3")
	if got := end(c, "asleep", job); got != "child 3\ncode 7\n" {
		c.T.Errorf("%q", got)
	}
}

// mutexHolderStays moves a job only once it has released its robust mutex in a file.
func mutexHolderStays(c harness.MigrationLab) {
	job := begin(c, "robust", "RUN /unum/bin/robust")
	stays(c, job, "robust mutex in /unum/robust/mutex", "the job continues on n2")
	c.Must("n1", "touch /unum/robust/unlock")
	c.AwaitFile("robust/unlocked")
	c.Migrate(job, "n1")
	if got := end(c, "robust", job); got != "code 7\n" {
		c.T.Errorf("%q", got)
	}
}

// frozenStays has somebody freeze a job's control group: first one with its program alone, then that with its shim too.
func frozenStays(c harness.MigrationLab) {
	if !testenv.Runs(testenv.Torture) {
		c.T.Skip("takes 40 s for each freezer: UNUM_TIER=torture")
	}
	job := begin(c, "frozen", "RUN /unum/bin/counter ready 1")
	tried := false
	for _, v := range []struct{ find, line, file, freeze, thaw, frozen, refusal string }{
		{"-t cgroup -O freezer", ":freezer:", "freezer.state", "FROZEN", "THAWED", "grep -x FROZEN freezer.state", "did not freeze"},
		// Version 2 lets a tracer stop a frozen process, but CRIU cannot run its code there.
		{"-t cgroup2", "^0::", "cgroup.freeze", "1", "0", "grep -x 'frozen 1' cgroup.events", "CRIU did not finish"},
	} {
		mount, code := c.Sh("n2", "findmnt -n -o TARGET "+v.find)
		if code != 0 {
			continue
		}
		tried = true
		mounts := strings.Fields(mount) // the last is the node's own
		group := mounts[len(mounts)-1] + strings.TrimSpace(c.Must("n2", "grep "+v.line+" /proc/$(pgrep -x counter)/cgroup | cut -d: -f3"))
		c.Must("n2", "mkdir "+group+"/own && pgrep -x counter > "+group+"/own/cgroup.procs")
		for _, f := range [][2]string{{group + "/own", v.refusal}, {group, "has not answered"}} {
			func() {
				in := "cd " + f[0] + " && "
				c.Must("n2", in+"echo "+v.freeze+" > "+v.file)
				defer c.Must("n2", in+"echo "+v.thaw+" > "+v.file)
				harness.Until(c.T, "it is frozen", harness.MigrationLimit, func() bool { _, code := c.Sh("n2", in+v.frozen); return code == 0 })
				stays(c, job, f[1], "the job continues on n2")
			}()
		}
		c.Must("n2", "pgrep -x counter > "+group+"/cgroup.procs && rmdir "+group+"/own")
	}
	if !tried {
		c.T.Error("the node has no freezer of either version")
	}
	c.Migrate(job, "n3")
	counted(c, "frozen", job)
}

// counted ends a counter whose file is "ready", which must have written and printed each number once.
func counted(c harness.MigrationLab, dir, job string) {
	c.T.Helper()
	got, file := end(c, dir, job), c.Must("n1", "cat /unum/"+dir+"/ready")
	if want := string(harness.Seq(1, strings.Count(file, "\n"))); file != want || got != want+"code 7\n" {
		c.T.Errorf("job %s wrote %q and printed %q", job, file, got)
	}
}

// movesCross has two jobs change places, both standing still at once. Meanwhile neither can be sent elsewhere.
func movesCross(c harness.MigrationLab) {
	for _, method := range []string{"straight", "lazy", "precopy"} {
		dirs := []string{"hither-" + method, "thither-" + method}
		a, b := begin(c, dirs[0], "RUN /unum/bin/counter ready 1"), begin(c, dirs[1], "UNUM run --detach --on n3 /unum/bin/counter ready 1")
		saidA, releaseA := c.HoldMigration("n2", "dumped", method, a, "n3")
		saidB, releaseB := c.HoldMigration("n3", "dumped", method, b, "n2")
		for job, to := range map[string]string{a: "n3", b: "n2"} {
			if out, code := c.Sh("n1", "UNUM migrate "+job+" n1"); code != 1 || !strings.Contains(out, "it is moving to "+to+" (requested by root)") {
				c.T.Errorf("a second move: code %d: %s", code, out)
			}
		}
		releaseA()
		releaseB()
		if x, y := <-saidA, <-saidB; x.Code != 0 || y.Code != 0 {
			c.T.Errorf("%s: %v, %v", method, x, y)
		}
		counted(c, dirs[0], a)
		counted(c, dirs[1], b)
	}
}

// hideCRIU leaves a node an empty /usr/local/sbin, and no CRIU of Unum's own.
func hideCRIU(c harness.MigrationLab, node string) (undo func()) {
	c.Must(node, "mount -t tmpfs none /usr/local/sbin && { [ ! -d "+criu.Private+" ] || mount -t tmpfs none "+criu.Private+"; }")
	return func() {
		c.Must(node, "umount -l /usr/local/sbin && { [ ! -d "+criu.Private+" ] || umount "+criu.Private+"; }")
	}
}

// processorsDiffer has a node's CRIU describe another processor than the machine's; the other node's judges
// that. A job does not move to one that can do less, and does to another model that can do more.
func processorsDiffer(c harness.MigrationLab) {
	if runtime.GOARCH != "amd64" {
		c.T.Skip("knows the processors of amd64 only")
	}
	argv := testenv.CRIU(c.T, criu.Find).Argv
	home, dir := filepath.Dir(argv[len(argv)-1]), c.T.TempDir()
	if out, err := exec.Command(argv[0], append(argv[1:], "cpuinfo", "dump", "-D", dir)...).CombinedOutput(); err != nil {
		c.T.Fatalf("%v: %s", err, out)
	}
	image, err := os.ReadFile(dir + "/cpuinfo.img")
	if err != nil {
		c.T.Fatal(err)
	}
	pretend := func(node string, feature int) (undo func()) {
		var octal strings.Builder
		for _, b := range otherProcessor(c, image, feature) {
			fmt.Fprintf(&octal, `\%o`, b)
		}
		c.Must(node, "mkdir /run/real && mount --bind "+home+" /run/real && printf '"+octal.String()+"' > /run/cpuinfo.img")
		undo = hideCRIU(c, node)
		c.Must(node, `printf '%s\n' '#!/bin/sh' '[ "$1 $2" != "cpuinfo dump" ] || exec /bin/cp /run/cpuinfo.img "$4"' 'exec `+
			strings.ReplaceAll(strings.Join(argv, " "), home, "/run/real")+` "$@"' > /usr/local/sbin/criu && chmod +x /usr/local/sbin/criu`)
		return undo
	}
	const threeDNow, popcnt = 1*32 + 31, 4*32 + 23 // as Linux numbers them: no processor has had the first since 2011, and all have the second
	job := begin(c, "model", "RUN /unum/bin/counter ready 1")
	undo := pretend("n2", threeDNow)
	stays(c, job, "node n3: its processor is another model")
	undo()
	defer pretend("n3", popcnt)()
	c.Migrate(job, "n3")
	c.Migrate(job, "n2")
	counted(c, "model", job)
}

// otherProcessor returns CRIU's image of a processor as that of the next model, in which one feature is the other way.
func otherProcessor(c harness.MigrationLab, image []byte, feature int) []byte {
	const head = 8 // two magic numbers; then comes the entry's length
	var cpu cpuinfo.CpuinfoEntry
	if err := proto.Unmarshal(image[head+4:], &cpu); err != nil {
		c.T.Fatal(err)
	}
	*cpu.X86Entry[0].Model++
	cpu.X86Entry[0].Capability[feature/32] ^= 1 << (feature % 32)
	entry, err := proto.Marshal(&cpu)
	if err != nil {
		c.T.Fatal(err)
	}
	return append(binary.LittleEndian.AppendUint32(image[:head:head], uint32(len(entry))), entry...)
}
