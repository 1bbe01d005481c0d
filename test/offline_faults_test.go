package test

import (
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/testenv"
)

// TestOfflineRefusals returns to volumes that are closed to the user, full, restored or deleted.
func TestOfflineRefusals(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Laptop)
	t.Parallel()
	c, laptop := upWithClient(t, 1)
	volumes := []string{"closed", "full", "restored", "deleted"}
	for _, v := range volumes {
		c.offlineVolume(v, "mkdir d; echo old > d/f", laptop)
	}
	c.must("n1", "UNUM volume snapshot restored s && echo newer > /unum/restored/d/f")
	c.must(laptop, "UNUM keep status")
	c.leaveWith(laptop, "closed")
	for _, v := range volumes {
		c.ana(laptop, v, "seq 400000 > d/f; echo small > g")
	}
	c.must("n1", `chown -R 0 /unum/closed/d && chmod 700 /unum/closed/d && UNUM volume set full --quota 1MiB &&
		UNUM volume restore restored s && UNUM volume delete --force deleted`)
	c.lab("heal")

	c.awaitOffline(laptop, "restored", "connected")
	c.anaSees("n1", "restored", "cat d/f g; tail -1 d/f.conflict-*", "old\nsmall\n400000")
	for v, why := range map[string]string{"closed": "/closed/d/f", "full": "quota"} {
		if s := c.awaitOffline(laptop, v, "blocked"); s.Changes != 1 || !strings.Contains(s.Problem, why) {
			t.Errorf("%+v", s)
		}
		c.prints("n1", "cd /unum/"+v+" && cat d/f g", "old\nsmall")
	}
	if r := c.run(laptop, "UNUM offline sync 2>&1"); r.code == 0 || !strings.Contains(r.out, "the volume was deleted") {
		t.Errorf("sync: %v", r)
	}
	c.prints(laptop, "UNUM offline export - | tar -xO closed/d/f deleted/d/f full/d/f | grep -c 400000", "3")
	c.must("n1", "UNUM volume set full --quota 100MiB && UNUM volume create deleted")
	until(t, "another volume has the name", time.Minute, func() bool { return c.offlineState(laptop, "deleted").Changes == 0 })
	c.must(laptop, "UNUM offline discard --yes closed && UNUM offline discard --yes deleted")
	c.awaitOffline(laptop, "closed", "connected")
	c.awaitOffline(laptop, "full", "connected")
	c.anaSees("n1", "full", "tail -1 d/f", "400000")

	c.leaveWith(laptop, "full")
	c.ana(laptop, "full", "echo late > g")
	c.must("n1", "UNUM user set ana --disabled")
	c.lab("heal")
	c.awaitOffline(laptop, "full", "blocked")
	c.prints(laptop, "UNUM offline export - | tar -xO full/g", "late")
	c.prints("n1", "cat /unum/full/g", "small")
}

// TestOfflineUnsteadyLinks keeps a program at work while the link flaps, the laptop sleeps, the majority is lost and the
// link becomes slow. The laptop's clock is a day behind.
func TestOfflineUnsteadyLinks(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Laptop)
	t.Parallel()
	c, laptop := upWithClient(t, 3)
	c.offlineVolume("cold", "echo remote > f")
	c.offlineVolume("work", "touch log", laptop)
	c.lab("clock", laptop, "-24h")
	stop := c.keepWriting(laptop, "work")
	rng := rand.New(rand.NewPCG(testenv.Seed(t), 0))
	for range testenv.Pick(2, 2, 7) {
		c.lab("cut", laptop)
		time.Sleep(time.Duration(rng.IntN(7000)) * time.Millisecond) // the length of the fault
		c.lab("heal")
		time.Sleep(time.Duration(rng.IntN(3000)) * time.Millisecond)
	}
	c.awaitOffline(laptop, "work", "connected")
	c.anaSees("n1", "work", "flock -n log true || echo locked", "locked")
	c.lab("pause", laptop)
	c.ana("n1", "work", "echo awake > other") // takes the sleeping laptop's leases
	c.lab("resume", laptop)
	c.lab("kill", "n2", "n3")
	c.awaitOffline(laptop, "work", "blocked")
	c.lab("start", "n2", "n3")
	c.awaitOffline(laptop, "work", "connected")
	c.lab("delay", laptop, "50ms")
	c.lab("rate", laptop, "1mbit")
	c.awaitOffline(laptop, "cold", "weak-link")
	c.anaSees("n1", "work", "flock -n log true || echo locked", "locked")
	lines := stop()
	c.awaitOffline(laptop, "work", "weak-link")

	sum := c.ana(laptop, "work", "head -c 3M /dev/urandom > big; sync big; md5sum big")
	c.anaSees(laptop, "cold", "cat f", "remote")
	until(t, "the upload shows progress", time.Minute, func() bool { s := c.offlineState(laptop, "work"); return 0 < s.Bytes && s.Bytes < 3<<20 })
	c.must(laptop, "UNUM offline sync")
	c.anaSees("n1", "work", "seq "+lines+" | cmp - log; cat last; md5sum big; echo *", lines+"\n"+sum+"\nbig last log other stop")
	c.prints(laptop, "UNUM conflicts --json; UNUM lost list --json", "[]\n[]")
}

// TestOfflineTwoLaptops has one user change a file on two laptops. One of them holds a lock that keeps it from connecting.
func TestOfflineTwoLaptops(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Laptop)
	t.Parallel()
	c := up(t, 1, "--clients", "2")
	c.lab("login")
	c.offlineVolume("work", "echo 0 > f; echo 0 > locked", "n2", "n3")
	for _, laptop := range []string{"n2", "n3"} {
		c.leaveWith(laptop, "work")
		c.ana(laptop, "work", "hostname > f; echo same > both; touch $(hostname)")
	}
	c.ana("n2", "work", "exec 3< locked; flock 3; (until [ -e go ]; do sleep 0.1; done) >/dev/null 2>&1 &")
	c.ana("n1", "work", "echo 1 > locked")
	c.lab("heal")
	if s := c.awaitOffline("n2", "work", "blocked"); !strings.Contains(s.Problem, "/work/locked") {
		t.Errorf("%+v", s)
	}
	c.anaSees("n2", "work", "cat locked; touch go", "0")
	c.awaitOffline("n3", "work", "connected")
	c.awaitOffline("n2", "work", "connected")
	for _, node := range []string{"n1", "n2", "n3"} {
		c.anaSees(node, "work", "sort f* both* locked n2 n3", "1\nn2\nn3\nsame")
	}
	if list := append(c.conflicts("n2"), c.conflicts("n3")...); len(list) != 1 {
		t.Errorf("conflicts: %v", list)
	}
}
