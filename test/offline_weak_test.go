package test

import (
	"fmt"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/testenv"
)

// holdLock keeps an flock on a file of the volume "work" until release is called. That first runs a script under the lock.
func (c *cluster) holdLock(node, file string) (release func(script string)) {
	c.t.Helper()
	dir := c.ana(node, "work", "mktemp -d")
	c.ana(node, "work", fmt.Sprintf(`exec 9>%s; flock 9
		(until [ -e %s/go ]; do sleep 0.1; done; . %[2]s/script; flock -u 9; rm -r %[2]s) </dev/null >/dev/null 2>&1 &`, file, dir))
	return func(script string) {
		c.t.Helper()
		c.must(node, fmt.Sprintf("echo '%s' > %s/script; touch %[2]s/go; while [ -e %[2]s ]; do sleep 0.05; done", script, dir))
	}
}

// countTogether has two nodes count under an flock and in a database, at the same time.
func (c *cluster) countTogether(laptop, journal string) {
	c.t.Helper()
	c.ana("n1", "work", "echo 0 > count; rm -f db db-*; sqlite3 db 'pragma journal_mode="+journal+"; create table t(n); insert into t values(0)'")
	script := asUID(1000, `cd /unum/work; for i in 1 2 3 4; do flock lock sh -c 'echo $(($(cat count)+1)) > count'
		sqlite3 -cmd '.timeout 60000' db 'update t set n=n+1'; sleep 0.3; done 2>&1`)
	done := make(chan string)
	for _, node := range []string{"n1", laptop} {
		go func() { out, _ := c.sh(node, script); done <- out }()
	}
	if out := <-done + <-done; out != "" {
		c.t.Errorf("journal mode %s: %s", journal, out)
	}
	for _, node := range []string{"n1", laptop} {
		c.anaSees(node, "work", "cat count; sqlite3 db 'pragma integrity_check; select n from t'", "8\nok\n8")
	}
}

const tryLock = "(flock -n 9 && echo free || echo locked) 9< lock"

// TestOfflineWeakLinkIsCurrent reads other nodes' work, and starts jobs, over a weak link.
func TestOfflineWeakLinkIsCurrent(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Laptop)
	t.Parallel()
	c, laptop := upWithClient(t, 1)
	c.offlineVolume("work", `mkdir d; cd d; echo 0 | tee edited replaced new0 > ../in; cd ..; printf 'out: in\n\tcp in out\n' > Makefile; git init -q g`, laptop)
	c.lab("delay", laptop, "20ms")
	c.awaitOffline(laptop, "work", "weak-link")
	c.anaSees(laptop, "work/d", `exec 3< edited; for i in 1 2; do echo $i > ../in; [ ! -e new$i ]
		UNUM run sh -c "cp ../in edited; cp ../in tmp; mv tmp replaced; cp ../in new$i; rm new$((i-1))"
		[ ! -e new$((i-1)) ]; echo $(cat edited replaced new$i) *; done`, "1 1 1 edited new1 replaced\n2 2 2 edited new2 replaced")
	c.anaSees(laptop, "work", "make -s; UNUM run sh -c 'make -q && echo 3 > in'; make -s; cat out", "3")
	c.anaSees(laptop, "work/g", `for i in 1 2; do echo $i > here; git add .; git commit -qm here
		UNUM run sh -c "echo $i > there; git add .; git commit -qm there"; done; git status -s; git fsck 2>&1; git rev-list --count HEAD`, "4")
	c.anaSees(laptop, "work", "id=$(UNUM submit --hold cp in out); echo 4 > in; UNUM release $id >/dev/null; UNUM wait $id >/dev/null; cat out", "4")
	if s := c.offlineState(laptop, "work"); s.State != "weak-link" || s.Conflicts > 0 {
		t.Errorf("%+v: %v", s, c.conflicts(laptop))
	}
}

// TestOfflineLocks takes locks over a weak link, holds them while it fails and returns, and takes them in a blocked volume.
func TestOfflineLocks(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Laptop)
	t.Parallel()
	c, laptop := upWithClient(t, 1)
	c.offlineVolume("work", "touch lock busy", laptop)
	c.lab("delay", laptop, "20ms")
	c.awaitOffline(laptop, "work", "weak-link")
	release := c.holdLock("n1", "lock")
	c.ana("n1", "work", "echo 1 > lock")
	c.anaSees(laptop, "work", "exec 9> lock; UNUM run sh -c 'echo 2 > lock'; flock -n 9 2>&1 || echo locked", "locked")
	release("true")
	for _, journal := range []string{"delete", "wal"} {
		c.awaitOffline(laptop, "work", "weak-link")
		c.countTogether(laptop, journal)
	}

	c.holdLock(laptop, "lock")("echo sent > count")
	c.leaveWith(laptop, "work")
	c.anaSees("n1", "work", "flock lock cat count", "sent")

	release, theirs := c.holdLock(laptop, "lock"), c.holdLock("n1", "lock")
	c.lab("heal")
	c.lab("delay", laptop, "20ms")
	c.awaitOffline(laptop, "work", "blocked")
	theirs("true")
	c.awaitOffline(laptop, "work", "connected")
	c.anaSees("n1", "work", tryLock, "locked")
	release("true")

	c.awaitOffline(laptop, "work", "weak-link")
	theirs = c.holdLock("n1", "busy")
	c.ana(laptop, "work", "echo waits >> busy")
	c.awaitOffline(laptop, "work", "blocked")
	release = c.holdLock(laptop, "lock")
	c.anaSees("n1", "work", tryLock, "locked")
	release("true")
	c.countTogether(laptop, "delete")
	release = c.holdLock(laptop, "lock")
	theirs("true")
	c.must(laptop, "UNUM offline sync")
	c.awaitOffline(laptop, "work", "connected")
	c.anaSees("n1", "work", tryLock+"; cat busy", "locked\nwaits")
	release("true")
	until(t, "the lock is free", time.Minute, func() bool { return c.ana("n1", "work", tryLock) == "free" })
	c.prints(laptop, "UNUM conflicts --json; UNUM lost list --json", "[]\n[]")

	c.leaveWith(laptop, "work")
	c.ana("n1", "work", "echo theirs > lock")
	c.ana(laptop, "work", `exec 9> lock; echo mine >&9
		(until [ -e lock.conflict* ]; do sleep 0.2; done; flock 9 && echo taken || echo refused) </dev/null >result 2>/dev/null &`)
	c.lab("heal")
	until(t, "a lock on a conflict copy is refused", time.Minute, func() bool { return c.ana(laptop, "work", "cat result") == "refused" })
}

// TestOfflineKeptTreeIsWhole loses the link, and then the power, while a large file holds up the refresh.
func TestOfflineKeptTreeIsWhole(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Laptop)
	t.Parallel()
	c, laptop := upWithClient(t, 1)
	c.offlineVolume("work", "echo old | tee a b > notes; git init -q g; git -C g commit -q --allow-empty -m old", laptop)
	c.lab("rate", laptop, "4mbit")
	c.ana("n1", "work", `UNUM tx -- sh -c 'head -c 60M /dev/urandom > large; echo new | tee a > b; sed -i s/old/new/ notes
		git -C g commit -q --allow-empty -m new'`)
	for _, crash := range []bool{false, true} {
		c.anaSees(laptop, "work", "ls -l notes >/dev/null; git -C g rev-parse HEAD >/dev/null; cat a", "new")
		if c.lab("cut", laptop); crash {
			c.lab("kill", laptop)
			c.lab("start", laptop)
		}
		c.awaitOffline(laptop, "work", "offline")
		c.anaSees(laptop, "work", "echo * $(cat a b notes; git -C g fsck 2>&1; git -C g log --format=%s)", "a b g notes old old old old")
		c.anaSees(laptop, ".", "ls -la 2>&1 >/dev/null; ls", "work")
		c.lab("heal")
		c.lab("rate", laptop, "4mbit")
		until(t, "the laptop is back", time.Minute, func() bool { return c.ana(laptop, "work", "cat a") == "new" })
	}
}
