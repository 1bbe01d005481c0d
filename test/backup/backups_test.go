package backup

import (
	"strings"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

// Backups on real nodes: a volume is made again from them, step by step. One that is cut off, or whose command is
// killed, costs nothing that was there, and the same command again ends well. Another volume that stands in a directory
// which the backup removes is left alone.
func TestBackups(t *testing.T) {
	testenv.Declare(t, testenv.Quick, testenv.Backup)
	t.Parallel()
	for _, p := range []string{"bsdtar", "restic", "setfacl"} {
		testenv.Program(t, p)
	}
	c := harness.Up(t, 2)
	dir := t.TempDir() // which all nodes see
	sh := func(node, script string) string {
		t.Helper()
		return c.Must(node, strings.ReplaceAll(script, "DIR", dir))
	}
	refused := func(script, words string) {
		t.Helper()
		if out, code := c.Sh("n1", strings.ReplaceAll(script, "DIR", dir)); code != 125 || !strings.Contains(out, words) || !strings.Contains(out, "\ntry: ") {
			t.Errorf("%s: %d %s; want %q", script, code, out, words)
		}
	}
	const list = `find . -printf '%P %y %m %U %G %n %l %T@ %s %b\n' | sort; find . -type f -size -9M -exec md5sum {} + | sort; echo`
	same := func(node, what string) {
		t.Helper()
		if got, want := sh(node, "cd /unum/w && "+list), sh(node, "cd /unum/v/.snapshot/"+what+" && "+list); got != want || !strings.Contains(got, "a/b/f") {
			t.Errorf("%s as it was received, on %s:\n%s, want\n%s", what, node, got, want)
		}
	}

	sh("n1", "UNUM volume create v && cd /unum/v && mkdir -p a/b && seq 100000 > a/b/f && ln a/b/f same && chown 7:8 same && mkfifo a/p && truncate -s 1T a/holes && UNUM volume snapshot v one")
	backupsWithOtherTools(t, c, dir)
	refused("UNUM volume snapshot v one", "create a snapshot of volume v: the volume already has a snapshot one")
	sh("n2", "UNUM volume send v --snapshot one > DIR/1 && UNUM volume receive w < DIR/1")
	same("n1", "one")
	sh("n2", "cd /unum/v && mv a c && mkdir a && mv c/b a && rm same && printf x | dd of=a/b/f bs=1 seek=5 conv=notrunc 2>/dev/null && head -c 3M /dev/urandom > new && UNUM volume snapshot v two && UNUM volume send v --snapshot two --since one > DIR/2")

	// Where something else is than what the backup begins with nothing is done, unless that is said.
	sh("n1", "echo mine > /unum/w/mine")
	refused("UNUM volume receive w < DIR/2", "/unum/w/mine")
	refused("UNUM volume receive x < DIR/2", "no such volume")
	refused("UNUM volume receive v < DIR/1 && UNUM volume snapshot --delete v one && UNUM volume receive v < DIR/1", "has files")
	sh("n1", "rm /unum/w/mine")

	// Cut off at the end: the volume is as it was. Killed: until the next one it is marked.
	refused("head -c 2M DIR/2 | UNUM volume receive w", "ends too early")
	refused("head -c 100k DIR/1 | UNUM volume receive x", "ends too early")
	if got := sh("n2", "ls /unum /unum/w"); got != "/unum:\nv\nw\n\n/unum/w:\na\nsame\n" {
		t.Errorf("after backups that were cut off there is %q", got)
	}
	sh("n2", "(head -c 2M DIR/2; sleep 60) 2>/dev/null | setsid UNUM volume receive w >/dev/null 2>&1 & echo $! > DIR/pid")
	harness.Until(t, "it is half done", time.Minute, func() bool {
		_, code := c.Sh("n1", "ls /unum/w/unum-receive.unfinished && test -e /unum/w/new")
		return code == 0
	})
	sh("n2", "kill -9 $(cat DIR/pid)")
	refused("UNUM volume send w > DIR/3", "not complete")
	refused("UNUM volume receive w < DIR/2", "was cut off")
	if got := sh("n1", "UNUM volume receive --force w < DIR/2"); got != "/unum/w/.snapshot/two\n" {
		t.Errorf("the same again says %q", got)
	}
	same("n2", "two")
	if got := sh("n1", "UNUM volume receive w < DIR/2 2>&1"); !strings.Contains(got, "nothing is changed") || !strings.Contains(got, "unum volume restore w two\n") {
		t.Errorf("once more says %q", got)
	}

	sh("n2", "cd /unum/v && rm -r c && UNUM volume snapshot v three && UNUM volume send v --snapshot three --since two > DIR/3")
	sh("n1", "UNUM volume create inner --at /unum/w/c/inner && echo precious > /unum/w/c/inner/file")
	refused("UNUM volume receive w < DIR/3", "another volume is mounted there")
	if got := sh("n2", "cat /unum/w/c/inner/file && rm /unum/w/c/inner/file"); got != "precious\n" {
		t.Errorf("the other volume has %q", got)
	}

	// A volume is put back by one command, and that is undone by the same; the root too, with the volumes in it left alone.
	tree := func(dir string) string { return sh("n2", "cd "+dir+" && "+list) }
	sh("n2", "cd /unum/v && mv a/b b && rm new && echo later > b/f && mkdir d")
	later := tree("/unum/v")
	refused("UNUM volume restore v none", "no snapshot none")
	refused("UNUM volume restore none two", "no such volume")
	said := strings.Fields(sh("n1", "UNUM volume restore v two 2>&1")) // unum: snapshot NAME has ...
	if got, want := tree("/unum/v"), tree("/unum/v/.snapshot/two"); got != want {
		t.Errorf("put back:\n%s, want\n%s", got, want)
	}
	if got := sh("n1", "UNUM volume restore /unum/v "+said[2]); got != "volume v is restored as it was in snapshot "+said[2]+"\n" {
		t.Errorf("restore says %q", got)
	}
	sh("n1", "echo one > /unum/f && UNUM volume snapshot root one --alone && rm /unum/f && mkdir /unum/g && UNUM volume create u && UNUM volume restore root one")
	if got := sh("n2", "cat /unum/f && ls /unum"); got != "one\nf\nu\nv\nw\n" {
		t.Errorf("the root, put back: %q", got)
	}
	if got := tree("/unum/v"); got != later {
		t.Errorf("undone:\n%s, want\n%s", got, later)
	}
	// What would stop halfway is refused, and nothing is changed: a volume in a directory that is to go, one in
	// the place of a file, and a snapshot of work that was cut off.
	sh("n1", "mkdir /unum/d && mv /unum/u /unum/d/u && echo two > /unum/f")
	snapshots := sh("n1", "ls /unum/.snapshot")
	refused("UNUM volume restore root one", `"d/u": another volume is mounted there`)
	sh("n1", "mv /unum/f /unum/d/f && mv /unum/d/u /unum/f")
	refused("UNUM volume restore root one", `"f": another volume is mounted there`)
	if got := sh("n2", "cat /unum/d/f && ls /unum/.snapshot"); got != "two\n"+snapshots {
		t.Errorf("refused, and there is %q", got)
	}
	sh("n1", "mv /unum/f /unum/u && cd /unum/u && mkdir -m 700 unum-receive.unfinished && touch unum-receive.unfinished/lock && UNUM volume snapshot u half && rm -r unum* && echo new > new")
	refused("UNUM volume restore u half", "not complete")
	sh("n1", "head -c 2M /dev/urandom > /unum/u/big && UNUM volume snapshot u big && rm /unum/u/big && UNUM volume set u --quota 1MiB")
	refused("UNUM volume restore u /unum/u/.snapshot/big", "the quota is 1MiB")
	sh("n2", "test -f /unum/u/new")
	harness.Until(t, "on two nodes each volume survives one loss", time.Minute, func() bool {
		return strings.Count(sh("n1", "UNUM volume list"), " 1 loss\n") == 5
	})

	// Who reads it goes away: no snapshot is left.
	sh("n1", "UNUM volume send w 2>/dev/null | head -c 10 > /dev/null; test $(ls /unum/w/.snapshot | wc -l) = 2") // one and two
}

// backupsWithOtherTools checks what the documentation says about tar and restic, in a volume in which a user has
// named a file like the receiver's mark.
func backupsWithOtherTools(t *testing.T, c *harness.Cluster, dir string) {
	c.Must("n1", `UNUM volume create tools && cd /unum/tools && chmod 1777 . && setpriv --reuid 1000 --regid 1000 --clear-groups touch unum-receive.unfinished &&
		echo secret > acl && chmod 600 acl && setfacl -m u:1234:rw acl && echo next > tail &&
		for at in 0 100000 200000; do printf seven.. | dd of=sparse bs=7 seek=$at oflag=seek_bytes conv=notrunc status=none; done &&
		UNUM volume snapshot tools a && UNUM volume snapshot tools b && UNUM volume send tools --snapshot a > `+dir+`/tools`)
	const list = "md5sum * && getfacl -n *"
	want, tried := c.Must("n1", "cd /unum/tools && "+list), 0
	for line := range strings.Lines(c.Must("n1", "UNUM volume send --help")) {
		if tar, is := strings.CutSuffix(line, " -xpf FILE\n"); is {
			tried++
			if got := c.Must("n1", "cd $(mktemp -d -p "+dir+") && "+tar+" -xpf ../tools && "+list); got != want {
				t.Errorf("%s extracts\n%s, want\n%s", tar, got, want)
			}
		}
	}
	if tried != 2 {
		t.Errorf("the help has %d commands that extract a backup, want 2", tried)
	}
	said := c.Must("n1", `export RESTIC_PASSWORD=x RESTIC_REPOSITORY=`+dir+`/repo; restic --no-cache -q init &&
		for s in a b; do cd /unum/tools/.snapshot/$s && mkdir -p /run/snap && mount --bind . /run/snap && restic --no-cache backup --ignore-inode /run/snap && umount /run/snap || exit; done`)
	if !strings.Contains(said, " 4 unmodified") {
		t.Errorf("restic reads the second snapshot again:\n%s", said)
	}
	// A user's directory named .snapshot is received too: as a new one, as a renamed one, and in a whole backup.
	got := c.Must("n1", `set -e; cd /unum/tools; copy() { UNUM volume snapshot tools $1; UNUM volume send tools --snapshot $1 $3 | UNUM volume receive $2; } > /dev/null
		copy c copy; mkdir d; echo mine > d/f; mv -T d .snapshot; copy d copy --since=c; cat /unum/copy/.snapshot/f
		mv .snapshot d; copy e copy --since=d; mv -T d .snapshot; copy f copy --since=e; cat /unum/copy/.snapshot/f
		UNUM volume delete --force copy > /dev/null; copy g copy; cat /unum/copy/.snapshot/f`)
	if got != "mine\nmine\nmine\n" {
		t.Errorf("the copies of .snapshot/f have %q", got)
	}
	c.Must("n1", "UNUM volume delete --force tools && UNUM volume delete --force copy")
}
