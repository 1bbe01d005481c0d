package test

import (
	"errors"
	"fmt"
	"os"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/testenv"
)

// upWithClient makes a lab of storage nodes and one client, whose name it returns. User ana (UID 1000) is logged
// in there and owns /unum/ana. On the client, both root and asUID(1000, ...) act as her.
func upWithClient(t *testing.T, nodes int, flags ...string) (c *cluster, client string) {
	t.Helper()
	c = up(t, nodes, append([]string{"--clients", "1"}, flags...)...)
	c.lab("login")
	return c, fmt.Sprint("n", nodes+1)
}

// asUID returns a script that runs another as a local account, whose only group has the same number.
func asUID(uid int, script string) string {
	return fmt.Sprintf("setpriv --reuid %d --regid %[1]d --clear-groups sh -c '%s'", uid, strings.ReplaceAll(script, "'", `'\''`))
}

// prints checks the output of a script, which must succeed.
func (c *cluster) prints(node, script, want string) {
	c.t.Helper()
	if got := strings.TrimSpace(c.must(node, script)); got != want {
		c.t.Errorf("%s: %s: %q, want %q", node, script, got, want)
	}
}

// awaitCondition waits until a node reports a health condition.
func (c *cluster) awaitCondition(node, code string) {
	c.t.Helper()
	until(c.t, node+" reports "+code, 40*time.Second, func() bool { return strings.Contains(c.run(node, "UNUM status").out, " "+code+": ") })
}

// TestLaptop follows a client through joining, logins, a reboot without a network and its removal.
func TestLaptop(t *testing.T) {
	testenv.Declare(t, testenv.Quick, testenv.Laptop)
	t.Parallel()
	c, laptop := up(t, 1), "n2"
	c.lab("add", "--client", "--no-join")
	c.must(laptop, "UNUM join -d --client --config '' --log-file /run/unum.log n1:7400 "+c.must("n1", "UNUM token --client --quiet"))
	c.lab("login")
	c.must(laptop, asUID(1000, "seq 500000 > /unum/ana/f")+"; grep ' /unum .*nosuid,nodev' /proc/mounts")
	c.prints("n1", "seq 500000 | cmp - /unum/ana/f && stat -c %u:%g /unum/ana/f && echo new > /unum/ana/f", "1000:1000")
	c.prints(laptop, "cat /unum/ana/f; "+asUID(1234, "stat /unum/ana/f || ls /unum || echo refused"), "new\nrefused")
	c.must("n1", "UNUM volume create v && UNUM volume set v --quota 1MiB && chown 1000 /unum/v")
	until(t, "the client knows the quota", time.Minute, func() bool { return c.run(laptop, "df -k --output=size /unum/v | grep -w 1024").code == 0 })
	c.prints(laptop, "head -c 3M /dev/urandom 2>&1 > /unum/v/f | grep -c 'No space'; df -k --output=size /unum/v | sed 1d | tr -dc 0-9; rm /unum/v/f", "1\n1024")
	c.behavesIn(clientView(laptop, "/unum/ana/behave"), "n1")

	// A second account gets the mount when the first logs out.
	c.must("n1", "UNUM user add ben --uid 2001 --groups 3000,3001")
	token := strings.TrimSpace(c.must("n1", "UNUM user invite ben"))
	c.prints(laptop, "echo "+token+" | UNUM login --account 2002 2>&1 | grep -c 'logged in as ana, until'", "1")
	c.must(laptop, "echo last > /unum/ana/f && UNUM logout --account 1000 && UNUM status | grep 'for user ben'")
	c.prints("n1", "cat /unum/ana/f", "last")
	c.sameRights("n1", laptop)

	// The same account logs in as another user.
	c.lab("login", "--uid", "2002")
	c.prints(laptop, "stat -c %u /unum/ana", "2002")

	c.lab("kill", laptop)
	c.lab("cut", laptop)
	c.lab("clock", laptop, "-25h")
	c.lab("start", laptop)
	until(t, "the client is healthy without a network", time.Minute, func() bool { return c.run(laptop, "UNUM status --healthy").code == 0 })
	c.awaitCondition(laptop, "disconnected")
	c.prints(laptop, "grep -c ' /unum ' /proc/mounts; UNUM status | grep -c 'for user ana\\| disconnected: '", "1\n2")
	c.lab("heal")
	c.must(laptop, "echo back > /unum/ana/f && sync /unum/ana/f")
	c.awaitCondition(laptop, "clock-differs")
	c.lab("clock", "n1", "+2h") // the credential expires in the middle of a session
	c.must(laptop, "echo renewed > /unum/ana/f && sync /unum/ana/f")

	c.must("n1", "UNUM remove --force "+laptop)
	c.awaitCondition(laptop, "removed")
	c.must("n1", "echo secret > /unum/ana/f")
	if r := c.run(laptop, "timeout -s KILL 1 cat /unum/ana/f"); r.code == 0 || r.out != "" {
		t.Errorf("a removed client reads %v", r)
	}
	c.prints(laptop, "UNUM logout --account 2002 && ls -A /unum", "")
}

func init() {
	workers["behave-user"] = func(args []string) int {
		if err := errors.Join(syscall.Setgroups(nil), syscall.Setgid(1000), syscall.Setuid(1000), unix.Prctl(unix.PR_SET_DUMPABLE, 1, 0, 0, 0)); err != nil {
			fmt.Fprintln(os.Stderr, err)
			return 1
		}
		return behaveWorker(args)
	}
}

// sameRights checks that ben's account (UID 2002) and root on a client may do what ben may do on a storage node.
func (c *cluster) sameRights(store, client string) {
	c.t.Helper()
	const prepare = `set -e; for top in store account root; do mkdir -m 777 /unum/$top; cd /unum/$top
		f() { echo x > $1; chown $2 $1; chmod $3 $1; }; d() { mkdir $1; f $1/f 7:7 666; chown $2 $1; chmod $3 $1; }
		f own 2001:2001 400; f namesake 2002:2002 660; f public 0:0 644; f open 0:0 666; f group 7:3000 660; f excluded 7:3000 646
		f acl 7:7 600; setfacl -m g:3001:r acl; f user-acl 7:7 600; setfacl -m u:2001:rw user-acl
		d closed 0:0 700; d search 0:0 711; d sticky 0:0 1777; d team 7:3000 2770; d frozen 2001:2001 555
	done`
	const probe = `t() { echo "$1: $( (eval "$1") 2>&1 >/dev/null | sed "s/.*: //")"; }
		for f in own namesake public open group excluded acl user-acl; do
			t "cat $f"; t "echo y >> $f"; t "touch $f"; t "chown 7 $f"; t "chgrp 9 $f"; t "setfacl -m u:9:r $f"; t "chmod 604 $f"
		done
		for d in closed search sticky team frozen; do
			t "ls $d"; t "cat $d/f"; t "mkdir $d/new"; t "chmod g+w $d/new"; t "mv $d/f $d/g"; t "rm $d/f"; t "mv $d sticky/"
		done; t "mknod null c 1 3"; sync .`
	state := func(top string) string {
		return c.must(store, "cd /unum/"+top+" && find . -printf '%p %U:%G %m %s\\n' | sort")
	}
	c.must(store, prepare)
	want := c.must(store, "cd /unum/store && "+strings.Replace(asUID(2001, probe), "--clear-groups", "--groups 3000,3001", 1)) + state("store")
	for top, script := range map[string]string{"account": asUID(2002, probe), "root": probe} {
		got := c.must(client, "cd /unum/"+top+" || exit; "+script) + state(top)
		for line := range strings.Lines(want) {
			if !strings.Contains(got, line) {
				c.t.Errorf("the client's %s differs from %q", top, line)
			}
		}
	}
	c.prints(client, "UNUM lost list --json", "[]")
}

// TestLaptopFaults loses a client's changes, daemon, mount, credential and certificate.
func TestLaptopFaults(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Laptop)
	t.Parallel()
	c, laptop := upWithClient(t, 1)
	works := func(word string) {
		t.Helper()
		began := time.Now()
		c.must(laptop, "echo "+word+" > /unum/ana/f && sync /unum/ana/f")
		c.prints("n1", "cat /unum/ana/f", word)
		t.Logf("%s: %v", word, time.Since(began))
	}
	// Changes that a logout cannot flush are kept, and restored around the committed content.
	c.must("n1", "seq 500000 > /unum/ana/big && chown 1000 /unum/ana/big")
	c.must(laptop, "echo a >> /unum/ana/big && sync /unum/ana/big")
	c.lab("cut", laptop)
	if r := c.run(laptop, "echo b >> /unum/ana/big && UNUM logout --account 1000"); r.code == 0 || !strings.Contains(r.err, "unum lost") {
		t.Errorf("logout with pending changes: %v", r)
	}
	c.lab("heal")
	until(t, "the client is connected", time.Minute, func() bool { return !strings.Contains(c.run(laptop, "UNUM status").out, "disconnected") })
	c.lab("login")
	c.awaitCondition(laptop, "changes-lost")
	c.prints(laptop, asUID(1234, "UNUM lost list --json"), "[]")
	c.must(laptop, asUID(1000, "UNUM lost restore 1 --to /unum/ana/restored && (seq 500000; echo a; echo b) | cmp - $(find /unum/ana/restored -type f)"))

	c.lab("restart", laptop)
	works("restarted")
	c.prints(laptop, "grep -c ' /unum ' /proc/mounts; umount /unum", "1")
	until(t, "it is mounted again", time.Minute, func() bool { return c.run(laptop, "test -e /unum/ana").code == 0 })
	c.lab("pause", laptop)
	c.must("n1", "echo taken > /unum/ana/f")
	c.lab("resume", laptop)
	c.prints(laptop, "cat /unum/ana/f", "taken")
	c.lab("delay", laptop, "50ms")
	c.lab("rate", laptop, "1mbit")
	works("slow")

	// The cluster's time and the client's, after an absence. Credentials last an hour, and certificates 168.
	for _, clocks := range [][2]string{{"+2h", "+2h"}, {"+4h", "+29h"}, {"+6h", "-19h"}, {"+180h", "+155h"}, {"+400h", "+425h"}} {
		c.lab("cut", laptop)
		c.awaitCondition(laptop, "disconnected")
		c.lab("clock", "n1", clocks[0])
		c.lab("clock", laptop, clocks[1])
		c.lab("heal")
		works(clocks[0])
	}
	c.lab("clock", "n1,"+laptop, "+800h")
	c.awaitCondition(laptop, "login-ended")
	c.lab("restart", laptop)
	until(t, "the client is connected", time.Minute, func() bool { return !strings.Contains(c.run(laptop, "UNUM status").out, "disconnected") })
	c.prints(laptop, "grep -c ' /unum ' /proc/mounts", "1")
	c.lab("login")
	works("again")

	// Without FUSE, logins work as before.
	c.must(laptop, "UNUM logout --account 1000 && mount --bind /dev/null /dev/fuse")
	c.lab("login")
	c.awaitCondition(laptop, "cannot-mount")
	c.must(laptop, "UNUM status --healthy && "+asUID(1000, "UNUM whoami")+" && umount /dev/fuse")
	until(t, "it is mounted", time.Minute, func() bool { return c.run(laptop, "test -e /unum/ana").code == 0 })
	c.must(laptop, "echo left > /unum/ana/f && UNUM leave")
	c.prints("n1", "cat /unum/ana/f", "left")
}
