package laptop

import (
	"fmt"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

// holdLock keeps an flock on a file of the volume "work" until release is called. That first runs a script under the lock.
func holdLock(c *harness.Cluster, node, file string) (release func(script string)) {
	c.T.Helper()
	dir := c.RunAsAna(node, "work", "mktemp -d")
	c.RunAsAna(node, "work", fmt.Sprintf(`exec 9>%s; flock 9
		(until [ -e %s/go ]; do sleep 0.1; done; . %[2]s/script; flock -u 9; rm -r %[2]s) </dev/null >/dev/null 2>&1 &`, file, dir))
	return func(script string) {
		c.T.Helper()
		c.Must(node, fmt.Sprintf("echo '%s' > %s/script; touch %[2]s/go; while [ -e %[2]s ]; do sleep 0.05; done", script, dir))
	}
}

// countTogether has two nodes count under an flock and in a database, at the same time.
func countTogether(c *harness.Cluster, laptop, journal string) {
	c.T.Helper()
	c.RunAsAna("n1", "work", "echo 0 > count; rm -f db db-*; sqlite3 db 'pragma journal_mode="+journal+"; create table t(n); insert into t values(0)'")
	script := harness.AsUID(1000, `cd /unum/work; for i in 1 2 3 4; do flock lock sh -c 'echo $(($(cat count)+1)) > count'
		sqlite3 -cmd '.timeout 60000' db 'update t set n=n+1'; sleep 0.3; done 2>&1`)
	done := make(chan string)
	for _, node := range []string{"n1", laptop} {
		go func() { out, _ := c.Sh(node, script); done <- out }()
	}
	if out := <-done + <-done; out != "" {
		c.T.Errorf("journal mode %s: %s", journal, out)
	}
	for _, node := range []string{"n1", laptop} {
		anaSees(c, node, "work", "cat count; sqlite3 db 'pragma integrity_check; select n from t'", "8\nok\n8")
	}
}

const tryLock = "(flock -n 9 && echo free || echo locked) 9< lock"

// TestOfflineWeakLinkIsCurrent reads other nodes' work, and starts jobs, over a weak link.
func TestOfflineWeakLinkIsCurrent(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Laptop)
	t.Parallel()
	c, laptop := harness.UpWithClient(t, 1, "--weak-link")
	c.OfflineVolume("work", `mkdir d; cd d; echo 0 | tee edited replaced new0 > ../in; cd ..; printf 'out: in\n\tcp in out\n' > Makefile; git init -q g`, laptop)
	c.Lab("delay", laptop, "20ms")
	c.AwaitOffline(laptop, "work", "weak-link")
	anaSees(c, laptop, "work/d", `exec 3< edited; for i in 1 2; do echo $i > ../in; [ ! -e new$i ]
		UNUM run sh -c "cp ../in edited; cp ../in tmp; mv tmp replaced; cp ../in new$i; rm new$((i-1))"
		[ ! -e new$((i-1)) ]; echo $(cat edited replaced new$i) *; done`, "1 1 1 edited new1 replaced\n2 2 2 edited new2 replaced")
	anaSees(c, laptop, "work", "make -s; UNUM run sh -c 'make -q && echo 3 > in'; make -s; cat out", "3")
	anaSees(c, laptop, "work/g", `for i in 1 2; do echo $i > here; git add .; git commit -qm here
		UNUM run sh -c "echo $i > there; git add .; git commit -qm there"; done; git status -s; git fsck 2>&1; git rev-list --count HEAD`, "4")
	anaSees(c, laptop, "work", "id=$(UNUM submit --hold cp in out); echo 4 > in; UNUM release $id >/dev/null; UNUM wait $id >/dev/null; cat out", "4")
	if s := c.OfflineState(laptop, "work"); s.State != "weak-link" || s.Conflicts > 0 {
		t.Errorf("%+v: %v", s, conflicts(c, laptop))
	}
}

// TestLockFilesOnASlowLink takes turns under a lock file, and appends without one, on default settings.
func TestLockFilesOnASlowLink(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Laptop)
	t.Parallel()
	c, laptop := harness.UpWithClient(t, 1)
	c.OfflineVolume("work", "echo 0 > count; touch log", laptop)
	c.Lab("delay", laptop, "20ms")
	script := harness.AsUID(1000, `cd /unum/work; for i in $(seq 12); do until mkdir lock 2>/dev/null; do sleep 0.05; done
		echo $(($(cat count)+1)) > count; rmdir lock; echo $i >> log; sleep 0.3; done 2>&1`)
	done := make(chan string)
	for _, node := range []string{"n1", laptop} {
		go func() { out, _ := c.Sh(node, script); done <- out }()
	}
	if out := <-done + <-done; out != "" {
		t.Error(out)
	}
	c.Must(laptop, "UNUM offline sync")
	anaSees(c, "n1", "work", "echo * $(cat count; wc -l < log)", "count log 24 24")
}

// TestOfflineLocks takes locks over a weak link, holds them while it fails and returns, and takes them in a blocked volume.
func TestOfflineLocks(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Laptop)
	t.Parallel()
	c, laptop := harness.UpWithClient(t, 1, "--weak-link")
	c.OfflineVolume("work", "touch lock busy", laptop)
	c.Lab("delay", laptop, "20ms")
	c.AwaitOffline(laptop, "work", "weak-link")
	release := holdLock(c, "n1", "lock")
	c.RunAsAna("n1", "work", "echo 1 > lock")
	anaSees(c, laptop, "work", "exec 9> lock; UNUM run sh -c 'echo 2 > lock'; flock -n 9 2>&1 || echo locked", "locked")
	release("true")
	for _, journal := range []string{"delete", "wal"} {
		c.AwaitOffline(laptop, "work", "weak-link")
		countTogether(c, laptop, journal)
	}

	holdLock(c, laptop, "lock")("echo sent > count")
	c.GoOffline(laptop, "work")
	anaSees(c, "n1", "work", "flock lock cat count", "sent")

	release, theirs := holdLock(c, laptop, "lock"), holdLock(c, "n1", "lock")
	c.Lab("heal")
	c.Lab("delay", laptop, "20ms")
	c.AwaitOffline(laptop, "work", "blocked")
	theirs("true")
	c.AwaitOffline(laptop, "work", "connected")
	anaSees(c, "n1", "work", tryLock, "locked")
	release("true")

	c.AwaitOffline(laptop, "work", "weak-link")
	theirs = holdLock(c, "n1", "busy")
	c.RunAsAna(laptop, "work", "echo waits >> busy")
	c.AwaitOffline(laptop, "work", "blocked")
	release = holdLock(c, laptop, "lock")
	anaSees(c, "n1", "work", tryLock, "locked")
	release("true")
	countTogether(c, laptop, "delete")
	release = holdLock(c, laptop, "lock")
	theirs("true")
	c.Must(laptop, "UNUM offline sync")
	c.AwaitOffline(laptop, "work", "connected")
	anaSees(c, "n1", "work", tryLock+"; cat busy", "locked\nwaits")
	release("true")
	harness.Until(t, "the lock is free", time.Minute, func() bool { return c.RunAsAna("n1", "work", tryLock) == "free" })
	c.Prints(laptop, "UNUM conflicts --json; UNUM lost list --json", "[]\n[]")

	c.GoOffline(laptop, "work")
	c.RunAsAna("n1", "work", "echo theirs > lock")
	c.RunAsAna(laptop, "work", `exec 9> lock; echo mine >&9
		(until [ -e lock.conflict* ]; do sleep 0.2; done; flock 9 && echo taken || echo refused) </dev/null >result 2>/dev/null &`)
	c.Lab("heal")
	harness.Until(t, "a lock on a conflict copy is refused", time.Minute, func() bool { return c.RunAsAna(laptop, "work", "cat result") == "refused" })
}

// TestOfflineKeptTreeIsWhole loses the link, and then the power, while a large file holds up the refresh.
func TestOfflineKeptTreeIsWhole(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Laptop)
	t.Parallel()
	c, laptop := harness.UpWithClient(t, 1)
	c.OfflineVolume("work", "echo old | tee a b > notes; git init -q g; git -C g commit -q --allow-empty -m old", laptop)
	c.Lab("rate", laptop, "4mbit")
	c.RunAsAna("n1", "work", `UNUM tx -- sh -c 'head -c 60M /dev/urandom > large; echo new | tee a > b; sed -i s/old/new/ notes
		git -C g commit -q --allow-empty -m new'`)
	for _, crash := range []bool{false, true} {
		anaSees(c, laptop, "work", "ls -l notes >/dev/null; git -C g rev-parse HEAD >/dev/null; cat a", "new")
		if c.Lab("cut", laptop); crash {
			c.Lab("kill", laptop)
			c.Lab("start", laptop)
		}
		c.AwaitOffline(laptop, "work", "offline")
		anaSees(c, laptop, "work", "echo * $(cat a b notes; git -C g fsck 2>&1; git -C g log --format=%s)", "a b g notes old old old old")
		anaSees(c, laptop, ".", "ls -la 2>&1 >/dev/null; ls", "work")
		c.Lab("heal")
		c.Lab("rate", laptop, "4mbit")
		harness.Until(t, "the laptop is back", time.Minute, func() bool { return c.RunAsAna(laptop, "work", "cat a") == "new" })
	}
}
