package sites

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/job/migrate/criu"
	"github.com/unum-os/unum/test/harness"
	"github.com/unum-os/unum/test/harness/behave"
)

func asAna(script string) string { return harness.AsUID(harness.AnaUID, "set -e; cd /unum/v; "+script) }

func asGuest(script string) string {
	return harness.AsUID(harness.GuestUID, "set -e; cd "+harness.RemoteV+"; "+script)
}

// federate links the clusters of two nodes, and lets ana use both.
func federate(c *harness.Cluster, a, b string) {
	c.T.Helper()
	linkSites(c, a, b, "")
	c.Must(a, `set -e; UNUM user list | grep -q ^ana || UNUM user add ana --uid 1000
		UNUM volume create v; chown 1000:1000 /unum/v; UNUM site grant b --volume v --user guest=ana`)
	c.Must(b, "UNUM user add guest --uid 2000 && UNUM site grant a --user ana=guest --jobs 8")
}

func TestRemoteVolume(t *testing.T) {
	testenv.Declare(t, testenv.Quick, testenv.Sites)
	t.Parallel()
	c := harness.Up(t, 1, "--sites", "2")
	federate(c, "n1", "n2")
	c.Must("n1", `set -e; UNUM volume create inner --at /unum/v/inner; cd /unum/v; echo 1 > f; echo 0 > inner/f; install -m 600 f secret
		install -m 6755 /usr/bin/id id; setcap cap_dac_override=ep id; mknod -m 666 zero c 1 5`)
	c.Prints("n2", asGuest("echo $(ls ..; cat f; ./id -u; /sbin/getcap id; stat -c %u . ; stat -c %t zero)"), "v 1 2000 2000 0")
	for _, denied := range []string{asGuest("cat secret"), asGuest("cat inner/f"), "cat " + harness.RemoteV + "/f", harness.AsUID(2001, "cat /unum/@/sites/.users/2000/a/v/f")} {
		c.FailsWith("n2", denied, "Permission denied")
	}
	c.FailsWith("n1", "UNUM site grant b --user guest=root", "cannot act as root")

	for i := range 3 {
		c.Must("n1", fmt.Sprint("echo ", i, " > /unum/v/f"))
		c.Must("n2", asGuest("mkdir -p d; cp f d/new; mv d/new d/copy"))
		c.Prints("n1", "cd /unum/v/d; echo $(cat copy; stat -c %u:%g copy)", fmt.Sprint(i, " 1000:1000"))
	}
	c.Must("n2", asGuest("UNUM run sh -c 'seq 400000 > big'"))
	c.Must("n1", "seq 400000 | cmp - /unum/v/big")

	const runsSleep = `./sleep 60 >/dev/null 2>&1 & echo $! > pid; until test $(cat /proc/$!/comm) = sleep; do :; done`
	c.Must("n1", asAna("cp /bin/sleep sleep; "+runsSleep))
	c.FailsWith("n2", asGuest("cp /bin/true sleep"), "Text file busy")
	c.Must("n1", asAna("kill $(cat pid)"))
	c.Must("n2", asGuest(runsSleep))
	c.FailsWith("n1", asAna("cp /bin/true sleep"), "Text file busy")
	c.Must("n2", asGuest("kill $(cat pid)"))

	name := strings.TrimSpace(c.Must("n1", asAna("UNUM publish big")))
	c.Must("n2", asGuest("UNUM fetch "+name+" | cmp - big"))
	c.FailsWith("n2", "UNUM fetch "+name, "that you may read")

	c.Must("n1", "UNUM site grant b --volume v --read-only")
	c.AwaitSuccess("n2", asGuest("touch x 2>&1 | grep Read-only"))
	c.Prints("n2", asGuest("cat d/copy"), "2")
	c.Must("n1", "UNUM site revoke b --volume v; echo later > /unum/v/f")
	c.AwaitSuccess("n2", harness.AsUID(harness.GuestUID, "cat "+harness.RemoteV+"/f 2>&1 | grep 'No such file'"))
}

func TestRemoteVolumeUnderFaults(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Sites)
	t.Parallel()
	c := harness.Up(t, 3, "--sites", "2")
	federate(c, "n1", "n4")
	submit := func(node, script string) string {
		return strings.TrimSpace(c.Must(node, asGuest("UNUM run -d --root here --on "+node+" sh -ec '"+script+"'")))
	}
	job := submit("n5", `exec 3>count; i=0; until test -e stop; do echo $((i+=1)) >&3; sleep 0.1; done; echo $i`)
	grows := func() {
		t.Helper()
		c.AwaitSuccess("n2", "test -s /unum/v/count")
		c.AwaitSuccess("n2", "test $(wc -l < /unum/v/count) -gt "+c.Must("n2", "wc -l < /unum/v/count"))
	}
	grows()
	locker := submit("n5", "flock held sh -c \"touch holding; until test -e /run/release; do sleep 0.1; done\"")
	c.AwaitSuccess("n2", "test -e /unum/v/holding")
	for _, node := range []string{"n5", c.StateLeader("n1"), "n4"} {
		c.Lab("restart", node)
		grows()
	}
	bystander := submit("n5", `exec 3>other; until test -e stop; do echo >&3; sleep 0.1; done`) // younger than its daemon
	c.Must("n5", asGuest("flock lock sleep 600 >/dev/null 2>&1 </dev/null &"))
	c.AwaitSuccess("n2", "test -s /unum/v/other && test -e /unum/v/lock && ! flock -n /unum/v/lock true")
	c.Lab("cut", "n1,n2,n3", "n4,n5,n6")
	c.Must("n5", harness.AsUID(harness.GuestUID, "cd /; UNUM run --on n5 true")+" && echo local > /unum/f && sync /unum/f")
	c.Must("n2", "tail -1 /unum/v/count > /unum/v/f && sync /unum/v/f") // a reader must not cost the job its work
	c.Must("n2", "flock /unum/v/lock true")                             // nor must the loss of another program's lock
	c.Must("n2", "flock /unum/v/held true")
	c.Lab("heal")
	grows()
	c.Lab("restart", "n5") // a later daemon still knows whom the loss has harmed
	grows()
	c.FailsWith("n5", "touch /run/release; UNUM wait "+locker, "of site a")
	c.Must("n6", asGuest("touch stop; UNUM wait "+bystander+"; UNUM wait "+job))
	c.Must("n3", "seq "+strings.TrimSpace(c.Must("n6", "UNUM logs "+job))+" | cmp - /unum/v/count")

	c.Must("n2", `inotifywait -m -e close_write /unum/v >/run/events 2>&1 </dev/null &`)
	harness.Until(t, "a watcher hears of the other site", harness.HangLimit, func() bool {
		c.Must("n6", asGuest("echo 1 > watched"))
		return strings.Contains(c.Must("n2", "cat /run/events"), "watched")
	})

	// A job must not succeed with changes that a revocation has stopped.
	job = submit("n6", `exec 3>unsent; while echo precious >&3 && test ! -e /run/end; do sleep 0.05; done`)
	c.AwaitSuccess("n6", asGuest("test -s unsent"))
	c.Must("n1", "UNUM site revoke b --user guest")
	c.AwaitSuccess("n6", harness.AsUID(harness.GuestUID, "UNUM lost list | grep 'volume v of site a'"))
	c.FailsWith("n6", "touch /run/end; UNUM wait "+job, "volume v of site a")
	c.Must("n6", "UNUM lost restore 1 --to /run/saved; grep -r precious /run/saved")
}

// A restore would repeat the job's changes at the other site.
func TestRemoteChangePreventsRestore(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Sites)
	t.Parallel()
	testenv.CRIU(t, criu.Find)
	c := harness.MigrationLab{Cluster: harness.Up(t, 1, "--sites", "2")}
	federate(c.Cluster, "n2", "n1")
	c.Must("n2", asAna("echo 0 > log"))
	for i, use := range []string{"cat ", "echo 1 >> "} {
		job := strings.TrimSpace(c.Must("n1", harness.AsUID(harness.GuestUID, fmt.Sprintf(
			"cd /unum; UNUM run -d sh -ec 'until test -e /run/go%d; do sleep 0.1; done; %s/log; echo used; sleep 600'", i, use+harness.RemoteV))))
		c.Must("n1", fmt.Sprint("UNUM checkpoint ", job, " && touch /run/go", i))
		c.AwaitSuccess("n1", "UNUM logs "+job+" | grep used")
		c.Must("n1", "UNUM kill "+job+" && ! UNUM wait "+job)
		if i == 0 {
			c.Restore(job)
		} else {
			c.FailsWith("n1", "UNUM restore "+job, "changed volume v of site a")
		}
	}
	c.Prints("n2", "echo $(cat /unum/v/log)", "0 1")
}

func TestRemoteVolumeBehaves(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Sites)
	t.Parallel()
	c := harness.Up(t, 1, "--sites", "2")
	federate(c, "n1", "n2")
	c.Must("n2", "UNUM user add ana --uid 1000")
	c.Must("n1", "UNUM site grant b --user ana")
	behave.Check(c, behave.View{Node: "n2", Dir: "/unum/@/sites/.users/1000/a/v/d", Stored: "/unum/v/d", AsUser: true, Differences: []string{"client"}}, "n1")
}

// The changes of both sites get ascending times, as make needs.
func TestRemoteVolumeHasOneClock(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Sites)
	t.Parallel()
	c := harness.Up(t, 1, "--sites", "2")
	federate(c, "n1", "n2")
	c.Lab("clock", "n2", "-30s")
	harness.Until(t, "the second cluster has the new time", time.Minute, func() bool {
		return c.Must("n2", "touch /unum/now; echo -n $(($(date +%s) - $(stat -c %Y /unum/now) > 20))") == "1"
	})
	c.Must("n1", asAna("touch before"))
	c.Must("n2", asGuest("echo new > written; touch touched"))
	c.Must("n1", asAna("touch after"))
	c.Prints("n1", "cd /unum/v; echo $(ls -tr)", "before written touched after")
}
