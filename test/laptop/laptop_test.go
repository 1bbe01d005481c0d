package laptop

import (
	"strings"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
	"github.com/unum-os/unum/test/harness/behave"
)

// TestLaptop follows a client through joining, logins, a reboot without a network and its removal.
func TestLaptop(t *testing.T) {
	testenv.Declare(t, testenv.Quick, testenv.Laptop)
	t.Parallel()
	c, laptop := harness.Up(t, 1), "n2"
	c.Lab("add", "--client", "--no-join")
	c.Must(laptop, "UNUM join -d --client --config '' --log-file /run/unum.log n1:7400 "+c.Must("n1", "UNUM token --client --quiet"))
	c.Lab("login")
	c.Must(laptop, harness.AsUID(1000, "seq 500000 > /unum/ana/f")+"; grep ' /unum .*nosuid,nodev' /proc/mounts")
	c.Prints("n1", "seq 500000 | cmp - /unum/ana/f && stat -c %u:%g /unum/ana/f && echo new > /unum/ana/f", "1000:1000")
	c.Prints(laptop, "cat /unum/ana/f; "+harness.AsUID(1234, "stat /unum/ana/f || ls /unum || echo refused"), "new\nrefused")
	c.Must("n1", "UNUM volume create v && UNUM volume set v --quota 1MiB && chown 1000 /unum/v")
	harness.Until(t, "the client knows the quota", time.Minute, func() bool { return c.Run(laptop, "df -k --output=size /unum/v | grep -w 1024").Code == 0 })
	c.Prints(laptop, "head -c 3M /dev/urandom 2>&1 > /unum/v/f | grep -c 'No space'; df -k --output=size /unum/v | sed 1d | tr -dc 0-9; rm /unum/v/f", "1\n1024")
	behave.Check(c, behave.ClientView(laptop, "/unum/ana/behave"), "n1")

	// A second account gets the mount when the first logs out.
	c.Must("n1", "UNUM user add ben --uid 2001 --groups 3000,3001")
	token := strings.TrimSpace(c.Must("n1", "UNUM user invite ben"))
	c.Prints(laptop, "echo "+token+" | UNUM login --account 2002 2>&1 | grep -c 'logged in as ana, until'", "1")
	c.Must(laptop, "echo last > /unum/ana/f && UNUM logout --account 1000 && UNUM status | grep 'for user ben'")
	c.Prints("n1", "cat /unum/ana/f", "last")
	sameRights(c, "n1", laptop)

	// The same account logs in as another user.
	c.Lab("login", "--uid", "2002")
	c.Prints(laptop, "stat -c %u /unum/ana", "2002")

	c.Lab("kill", laptop)
	c.Lab("cut", laptop)
	c.Lab("clock", laptop, "-25h")
	c.Lab("start", laptop)
	harness.Until(t, "the client is healthy without a network", time.Minute, func() bool { return c.Run(laptop, "UNUM status --healthy").Code == 0 })
	c.AwaitCondition(laptop, "disconnected")
	c.Prints(laptop, "grep -c ' /unum fuse.unum ' /proc/mounts; UNUM status | grep -c 'for user ana\\| disconnected: '", "1\n2")
	c.Lab("heal")
	c.Must(laptop, "echo back > /unum/ana/f && sync /unum/ana/f")
	c.AwaitCondition(laptop, "clock-differs")
	c.Lab("clock", "n1", "+2h") // the credential expires in the middle of a session
	c.Must(laptop, "echo renewed > /unum/ana/f && sync /unum/ana/f")

	c.Must("n1", "UNUM remove --force "+laptop)
	c.AwaitCondition(laptop, "removed")
	c.Must("n1", "echo secret > /unum/ana/f")
	if r := c.Run(laptop, "timeout -s KILL 1 cat /unum/ana/f"); r.Code == 0 || r.Out != "" {
		t.Errorf("a removed client reads %v", r)
	}
	c.Prints(laptop, "UNUM logout --account 2002 && ls -A /unum", "")
}

// sameRights checks that ben's account (UID 2002) and root on a client may do what ben may do on a storage node.
func sameRights(c *harness.Cluster, store, client string) {
	c.T.Helper()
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
		return c.Must(store, "cd /unum/"+top+" && find . -printf '%p %U:%G %m %s\\n' | sort")
	}
	c.Must(store, prepare)
	want := c.Must(store, "cd /unum/store && "+strings.Replace(harness.AsUID(2001, probe), "--clear-groups", "--groups 3000,3001", 1)) + state("store")
	for top, script := range map[string]string{"account": harness.AsUID(2002, probe), "root": probe} {
		got := c.Must(client, "cd /unum/"+top+" || exit; "+script) + state(top)
		for line := range strings.Lines(want) {
			if !strings.Contains(got, line) {
				c.T.Errorf("the client's %s differs from %q", top, line)
			}
		}
	}
	c.Prints(client, "UNUM lost list --json", "[]")
}

// TestLaptopFaults loses a client's changes, daemon, mount, credential and certificate.
func TestLaptopFaults(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Laptop)
	t.Parallel()
	c, laptop := harness.UpWithClient(t, 1)
	works := func(word string) {
		t.Helper()
		began := time.Now()
		c.Must(laptop, "echo "+word+" > /unum/ana/f && sync /unum/ana/f")
		c.Prints("n1", "cat /unum/ana/f", word)
		t.Logf("%s: %v", word, time.Since(began))
	}
	// Changes that a logout cannot flush are kept, and restored around the committed content.
	c.Must("n1", "seq 500000 > /unum/ana/big && chown 1000 /unum/ana/big")
	c.Must(laptop, "echo a >> /unum/ana/big && sync /unum/ana/big")
	c.Lab("cut", laptop)
	if r := c.Run(laptop, "echo b >> /unum/ana/big && UNUM logout --account 1000"); r.Code == 0 || !strings.Contains(r.Err, "unum lost") {
		t.Errorf("logout with pending changes: %v", r)
	}
	c.Lab("heal")
	harness.Until(t, "the client is connected", time.Minute, func() bool { return !strings.Contains(c.Run(laptop, "UNUM status").Out, "disconnected") })
	c.Lab("login")
	c.AwaitCondition(laptop, "changes-lost")
	c.Prints(laptop, harness.AsUID(1234, "UNUM lost list --json"), "[]")
	c.Must(laptop, harness.AsUID(1000, "UNUM lost restore 1 --to /unum/ana/restored && (seq 500000; echo a; echo b) | cmp - $(find /unum/ana/restored -type f)"))

	c.Lab("restart", laptop)
	works("restarted")
	c.Prints(laptop, "grep -c ' /unum fuse.unum ' /proc/mounts; umount /unum", "1")
	harness.Until(t, "it is mounted again", time.Minute, func() bool { return c.Run(laptop, "test -e /unum/ana").Code == 0 })
	c.Lab("pause", laptop)
	c.Must("n1", "echo taken > /unum/ana/f")
	c.Lab("resume", laptop)
	c.Prints(laptop, "cat /unum/ana/f", "taken")
	c.Lab("delay", laptop, "50ms")
	c.Lab("rate", laptop, "1mbit")
	works("slow")

	// The cluster's time and the client's, after an absence. Credentials last an hour, and certificates 168.
	for _, clocks := range [][2]string{{"+2h", "+2h"}, {"+4h", "+29h"}, {"+6h", "-19h"}, {"+180h", "+155h"}, {"+400h", "+425h"}} {
		c.Lab("cut", laptop)
		c.AwaitCondition(laptop, "disconnected")
		c.Lab("clock", "n1", clocks[0])
		c.Lab("clock", laptop, clocks[1])
		c.Lab("heal")
		works(clocks[0])
	}
	c.Lab("clock", "n1,"+laptop, "+800h")
	c.AwaitCondition(laptop, "login-ended")
	c.Lab("restart", laptop)
	harness.Until(t, "the client is connected", time.Minute, func() bool { return !strings.Contains(c.Run(laptop, "UNUM status").Out, "disconnected") })
	c.Prints(laptop, "grep -c ' /unum fuse.unum ' /proc/mounts", "1")
	c.Lab("login")
	works("again")

	// Without FUSE, logins work as before.
	c.Must(laptop, "UNUM logout --account 1000 && mount --bind /dev/null /dev/fuse")
	c.Lab("login")
	c.AwaitCondition(laptop, "cannot-mount")
	c.Must(laptop, "UNUM status --healthy && "+harness.AsUID(1000, "UNUM whoami")+" && umount /dev/fuse")
	harness.Until(t, "it is mounted", time.Minute, func() bool { return c.Run(laptop, "test -e /unum/ana").Code == 0 })
	c.Must(laptop, "echo left > /unum/ana/f && UNUM leave")
	c.Prints("n1", "cat /unum/ana/f", "left")
}
