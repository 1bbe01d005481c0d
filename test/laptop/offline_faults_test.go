package laptop

import (
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

// TestOfflineRefusals returns to volumes that are closed to the user, full, restored or deleted.
func TestOfflineRefusals(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Laptop)
	t.Parallel()
	c, laptop := harness.UpWithClient(t, 1)
	volumes := []string{"closed", "full", "restored", "deleted"}
	for _, v := range volumes {
		c.OfflineVolume(v, "mkdir d; echo old > d/f", laptop)
	}
	c.Must("n1", "UNUM volume snapshot restored s && echo newer > /unum/restored/d/f")
	c.Must(laptop, "UNUM keep status")
	c.GoOffline(laptop, "closed")
	for _, v := range volumes {
		c.RunAsAna(laptop, v, "seq 400000 > d/f; echo small > g")
	}
	c.Must("n1", `chown -R 0 /unum/closed/d && chmod 700 /unum/closed/d && UNUM volume set full --quota 1MiB &&
		UNUM volume restore restored s && UNUM volume delete --force deleted`)
	c.Lab("heal")

	c.AwaitOffline(laptop, "restored", "connected")
	anaSees(c, "n1", "restored", "cat d/f g; tail -1 d/f.conflict-*", "old\nsmall\n400000")
	for v, why := range map[string]string{"closed": "/closed/d/f", "full": "quota"} {
		if s := c.AwaitOffline(laptop, v, "blocked"); s.Changes != 1 || !strings.Contains(s.Problem, why) {
			t.Errorf("%+v", s)
		}
		c.Prints("n1", "cd /unum/"+v+" && cat d/f g", "old\nsmall")
	}
	if r := c.Run(laptop, "UNUM offline sync 2>&1"); r.Code == 0 || !strings.Contains(r.Out, "the volume was deleted") {
		t.Errorf("sync: %v", r)
	}
	c.Prints(laptop, "UNUM offline export - | tar -xO closed/d/f deleted/d/f full/d/f | grep -c 400000", "3")
	c.Must("n1", "UNUM volume set full --quota 100MiB && UNUM volume create deleted")
	harness.Until(t, "another volume has the name", time.Minute, func() bool { return c.OfflineState(laptop, "deleted").Changes == 0 })
	c.Must(laptop, "UNUM offline discard --yes closed && UNUM offline discard --yes deleted")
	c.AwaitOffline(laptop, "closed", "connected")
	c.AwaitOffline(laptop, "full", "connected")
	anaSees(c, "n1", "full", "tail -1 d/f", "400000")

	c.GoOffline(laptop, "full")
	c.RunAsAna(laptop, "full", "echo late > g")
	c.Must("n1", "UNUM user set ana --disabled")
	c.Lab("heal")
	c.AwaitOffline(laptop, "full", "blocked")
	c.Prints(laptop, "UNUM offline export - | tar -xO full/g", "late")
	c.Prints("n1", "cat /unum/full/g", "small")
}

// TestOfflineSyncOfAnotherFile syncs an unchanged file before the laptop has noticed that its link is down. That must not
// make it take other changes for durable, which it would then drop with its session.
func TestOfflineSyncOfAnotherFile(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Laptop)
	t.Parallel()
	c, laptop := harness.UpWithClient(t, 1)
	c.OfflineVolume("work", "echo 0 > unchanged; echo 0 > f", laptop)
	c.RunAsAna(laptop, "work", "echo 1 >> f; sync f unchanged") // the laptop now has the leases
	c.Lab("cut", laptop)
	c.RunAsAna(laptop, "work", "echo 2 >> f; sync unchanged")
	c.AwaitOffline(laptop, "work", "offline")
	c.Lab("heal")
	c.AwaitOffline(laptop, "work", "connected")
	anaSees(c, "n1", "work", "cat f", "0\n1\n2")
}

// TestOfflineUnsteadyLinks keeps a program at work while the link flaps, the laptop sleeps, the majority is lost and the
// link becomes slow. The laptop's clock is a day behind.
func TestOfflineUnsteadyLinks(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Laptop)
	t.Parallel()
	c, laptop := harness.UpWithClient(t, 3, "--weak-link")
	c.OfflineVolume("cold", "echo remote > f")
	c.OfflineVolume("work", "touch log", laptop)
	c.Lab("clock", laptop, "-24h")
	stop := keepWriting(c, laptop, "work")
	rng := rand.New(rand.NewPCG(testenv.Seed(t), 0))
	for range testenv.Pick(2, 2, 7) {
		c.Lab("cut", laptop)
		time.Sleep(time.Duration(rng.IntN(7000)) * time.Millisecond) // the length of the fault
		c.Lab("heal")
		time.Sleep(time.Duration(rng.IntN(3000)) * time.Millisecond)
	}
	c.AwaitOffline(laptop, "work", "connected")
	anaSees(c, "n1", "work", "flock -n log true || echo locked", "locked")
	c.Lab("pause", laptop)
	c.RunAsAna("n1", "work", "echo awake > other") // takes the sleeping laptop's leases
	c.Lab("resume", laptop)
	c.Lab("kill", "n2", "n3")
	c.AwaitOffline(laptop, "work", "blocked")
	c.Lab("start", "n2", "n3")
	c.AwaitOffline(laptop, "work", "connected")
	c.Lab("delay", laptop, "50ms")
	c.Lab("rate", laptop, "1mbit")
	c.AwaitOffline(laptop, "cold", "weak-link")
	anaSees(c, "n1", "work", "flock -n log true || echo locked", "locked")
	lines := stop()
	c.AwaitOffline(laptop, "work", "weak-link")

	sum := c.RunAsAna(laptop, "work", "head -c 3M /dev/urandom > big; sync big; md5sum big")
	anaSees(c, laptop, "cold", "cat f", "remote")
	harness.Until(t, "the upload shows progress", time.Minute, func() bool { s := c.OfflineState(laptop, "work"); return 0 < s.Bytes && s.Bytes < 3<<20 })
	c.Must(laptop, "UNUM offline sync")
	anaSees(c, "n1", "work", "seq "+lines+" | cmp - log; cat last; md5sum big; echo *", lines+"\n"+sum+"\nbig last log other stop")
	c.Prints(laptop, "UNUM conflicts --json; UNUM lost list --json", "[]\n[]")
}

// TestOfflineTwoLaptops has one user change a file on two laptops. One of them holds a lock that keeps it from connecting.
func TestOfflineTwoLaptops(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Laptop)
	t.Parallel()
	c := harness.Up(t, 1, "--clients", "2")
	c.Lab("login")
	c.OfflineVolume("work", "echo 0 > f; echo 0 > locked", "n2", "n3")
	for _, laptop := range []string{"n2", "n3"} {
		c.GoOffline(laptop, "work")
		c.RunAsAna(laptop, "work", "hostname > f; echo same > both; touch $(hostname)")
	}
	c.RunAsAna("n2", "work", "exec 3< locked; flock 3; (until [ -e go ]; do sleep 0.1; done) >/dev/null 2>&1 &")
	c.RunAsAna("n1", "work", "echo 1 > locked")
	c.Lab("heal")
	if s := c.AwaitOffline("n2", "work", "blocked"); !strings.Contains(s.Problem, "/work/locked") {
		t.Errorf("%+v", s)
	}
	anaSees(c, "n2", "work", "cat locked; touch go", "0")
	c.AwaitOffline("n3", "work", "connected")
	c.AwaitOffline("n2", "work", "connected")
	for _, node := range []string{"n1", "n2", "n3"} {
		anaSees(c, node, "work", "sort f* both* locked n2 n3", "1\nn2\nn3\nsame")
	}
	if list := append(conflicts(c, "n2"), conflicts(c, "n3")...); len(list) != 1 {
		t.Errorf("conflicts: %v", list)
	}
}
