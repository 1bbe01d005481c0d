package backup

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

// TestWriteDuringReceive holds a backup's stream halfway while another program writes, on the same node and on another.
func TestWriteDuringReceive(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Backup)
	t.Parallel()
	c, in := harness.UserLab{Cluster: harness.Up(t, 2)}, "cd "+t.TempDir()+"; "
	c.MustAs("n1", in+`unum volume create v; unum volume set v --quota 99MiB --compress --copies 1; echo old > /unum/v/other
		for s in 1 2 3 4; do
			head -c 3M /dev/urandom > /unum/v/f$s; echo $s >> /unum/v/f1
			unum volume snapshot v $s; unum volume send v --snapshot $s ${since:-} > $s; since=--since=$s
		done`)
	for _, x := range []struct{ backup, begun, writer, file string }{
		{"1", "unum-receive.unfinished/files/f1", "n2", "stray"}, {"2", "f2", "n1", "f2"}, {"3", "f3", "n2", "other"},
	} {
		c.MustAs("n1", in+fmt.Sprintf(`rm -f go said; mkfifo go
			(set +e; (head -c 2M %s; read x < go; tail -c +2097153 %[1]s) | unum volume receive w; echo code $?) > said 2>&1 < /dev/null &`, x.backup))
		c.AwaitAs(x.writer, "test -s /unum/w/"+x.begun+" && echo begun", "begun")
		c.MustAs(x.writer, in+"echo foreign 1<> /unum/w/"+x.file+"; echo > go")
		c.AwaitAs("n1", in+"cat said", "code")
		c.ContainsAs("n1", in+"cat said", "while the backup was being received: /unum/w/"+x.file)
		c.PrintsAs("n2", in+"tail -1 said; head -1 /unum/w/"+x.file+"; test ! -e /unum/w/.snapshot/"+x.backup, "code 125 foreign")
		c.FailsAs("n1", in+"unum volume receive w < "+x.backup, "--force")
		c.MustAs("n1", in+fmt.Sprintf("unum volume receive --force w < %s; diff -r /unum/v/.snapshot/%[1]s /unum/w/.snapshot/%[1]s", x.backup))
	}
	c.PrintsAs("n1", in+`unum volume set w --semantics session > /dev/null; unum volume receive w < 4 > /dev/null
		diff -r /unum/v /unum/w/.snapshot/4; ls /unum/w/.snapshot`, "1 2 3 4")

	// A new volume gets the settings.
	c.MustAs("n1", in+"cat 1 2 | unum volume receive x")
	for _, name := range []string{"w", "x"} {
		if got, want := volumeSettings(c, name), "map[compressed:true copies:1 quota:103809024]"; got != want {
			t.Errorf("volume %s has the settings %s, want %s", name, got, want)
		}
	}
}

// volumeSettings returns some of the stored settings of a volume.
func volumeSettings(c harness.UserLab, name string) string {
	c.T.Helper()
	var volumes, settings []map[string]json.RawMessage
	if err := cmp.Or(json.Unmarshal([]byte(c.Must("n1", "unum volume list --json")), &volumes),
		json.Unmarshal([]byte(c.Must("n1", "unum record get settings/volumes")), &settings)); err != nil {
		c.T.Fatal(err)
	}
	for _, v := range volumes {
		for _, s := range settings {
			if string(v["name"]) == strconv.Quote(name) && bytes.Equal(v["id"], s["id"]) {
				delete(s, "id")
				delete(s, "session")
				return fmt.Sprintf("%s", s)
			}
		}
	}
	return ""
}

// TestDefinitionsAreRestored moves from three nodes to one, on which two users have exchanged their UIDs.
func TestDefinitionsAreRestored(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Backup)
	t.Parallel()
	testenv.Program(t, "age-keygen")
	c, dir := harness.UserLab{Cluster: harness.Up(t, 3)}, t.TempDir()
	in := "cd " + dir + "; "
	create := in + "unum backup create b --recipient $(age-keygen -y key)"
	subnet := func() string { return strings.TrimRight(fmt.Sprint(c.LabNodes()[0].Addr), "0123456789") }
	floating := subnet() + "200"
	c.AddAccount("n1", "ana", 41001)
	c.AddAccount("n1", "bob", 41002)
	c.AwaitAs("ana@n1", "echo hers | unum secret set db && echo done", "done") // once the nodes have declared their rules
	c.MustAs("n1", in+`age-keygen -o key; chmod 1777 /unum; unum patience 7m; unum alert add ops --command 'cat > `+dir+`/alerted'
		unum volume create cold; unum volume set cold --ec 2+1 --quota 9MiB; cd /unum; mkdir a; mv cold a
		mkdir -p .roots/0/unpacking/bin pub; unum share add pub /unum/pub --s3 --address `+floating+`; mv pub a
		unum submit --hold --nodes 3 --name wide -- true; unum schedule add @daily --tz UTC --name pinned --on n3 -- touch ran`)
	c.MustAs("ana@n1", `a=$(unum submit --array 1-3%1 --secret db --name array -- sh -c 'test -e go -o ! -e log || exec sleep 999; cat /run/secrets/db >> log')
		unum submit --after $a --name last -- sh -c 'id -un >> log'`)
	c.AwaitAs("n1", "unum queue --all", "completed")
	c.FailsAs("ana@n1", "unum backup status", "administrator")
	c.MustAs("n1", create+"; mv /unum/.roots/0/unpacking /unum/.roots/0/image; "+create)
	c.FailsAs("n1", in+"unum backup schedule b", "--recipient")
	// The snapshots of one backup have the same name, but one volume's must not pass for another's.
	c.FailsAs("n1", "unum volume send cold --snapshot $(ls .snapshot) | unum volume receive root", "differs")
	c.Lab("down")

	c = harness.UserLab{Cluster: harness.Up(t, 1)}
	c.AddAccount("n1", "ana", 41002)
	c.AddAccount("n1", "bob", 41001)
	said := c.MustAs("n1", in+"unum backup restore b --identity key 2>&1")
	t.Log(said)
	for _, note := range []string{"volume cold: it keeps copies", `no host named "n3"`, "3 nodes are needed", "queued jobs (3) are held"} {
		if !strings.Contains(said, note) {
			t.Errorf("the restore does not say %q", note)
		}
	}
	c.PrintsAs("n1", "stat -c %U log; ls -A a; find .roots", "ana cold pub .roots .roots/0 .roots/0/image .roots/0/image/bin")
	if got := volumeSettings(c, "cold"); got != "map[quota:9437184]" {
		t.Errorf("the volume has the settings %s", got)
	}
	c.ContainsAs("n1", "unum patience", "7m")
	c.ContainsAs("n1", "unum share list", "/unum/a/pub")
	fits := strings.HasPrefix(floating, subnet()) // a lab takes any free subnet
	if list := c.MustAs("n1", "unum share list"); strings.Contains(list, floating) != fits || strings.Contains(said, "instead of "+floating) == fits {
		t.Errorf("in the subnet %s, the shares are: %s", subnet(), list)
	}
	c.MustAs("n1", in+"rm -f alerted; unum alert test ops; test -s alerted; unum schedule run pinned")
	c.AwaitAs("n1", "ls", "ran")
	c.MustAs("ana@n1", "touch go; for name in last array; do unum release $(unum queue | grep -w $name | grep -oE '^ *[0-9]+'); done")
	c.AwaitAs("n1", "cat log", "ana")
	c.PrintsAs("n1", "cat log", "hers hers hers ana")
	c.ContainsAs("n1", "unum queue | grep wide", "held")
}

func TestScheduledBackups(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Backup)
	t.Parallel()
	c, in := harness.UserLab{Cluster: harness.Up(t, 2)}, "cd "+t.TempDir()+"; "
	run := func(name, result string) {
		t.Helper()
		c.MustAs("n1", "unum schedule run "+name)
		c.AwaitAs("n1", harness.LastRun(name), result)
	}
	// Only the lab's clocks make it due.
	schedule := in + fmt.Sprintf("unum backup schedule --tz UTC --when '%d * * * *' --keep-last 1 ", time.Now().UTC().Add(-30*time.Minute).Minute())
	c.AwaitAs("n2", schedule+"b", "on n2") // once the nodes have declared their rules
	c.FailsAs("n2", schedule+"b", "--replace")
	c.FailsAs("n2", schedule+"/unum/b --name inside", "inside the shared file system")
	c.FailsAs("n2", schedule+"no/disk --name missing", "mount the backup disk")
	c.ContainsAs("n1", "unum backup status", "planned")
	run("backup", "succeeded")

	c.MustAs("n2", in+"mv b away")
	run("backup", "failed")
	c.AwaitAs("n1", "unum status --json", "backup-failed")
	c.ContainsAs("n1", "unum backup status", "may not be mounted")
	c.AwaitAs("n1", "unum events", "backup-failed")
	c.Lab("clock", "n1,n2", "+2h")
	c.AwaitAs("n1", "unum status --json", "backup-overdue")
	c.AwaitAs("n1", `echo failures $(unum backup status --json | grep -c '"error"') $(`+harness.LastRun("backup")+" | cut -d' ' -f3)", "failures 2 failed")

	c.MustAs("n2", in+"rm -rf b; mv away b")
	c.Lab("clock", "n1,n2", "+3h")
	c.AwaitAs("n1", "unum status --json | grep -q backup- || echo clear", "clear")
	c.PrintsAs("n2", in+"ls b/backups | wc -l", "1")
	c.ContainsAs("n1", "unum events", "backup-completed")

	// A bucket's credentials reach the job as a secret. This bucket is the lab's own.
	c.Lab("clock", "n1,n2", "+0h") // commands sign their requests with the real time
	c.MustAs("n1", in+`mkdir -m 777 /unum/bucket; unum share certificate > ca.pem; unum share add bucket /unum/bucket --s3; unum key create nobody > s3.env
		echo AWS_ENDPOINT_URL=https://`+fmt.Sprint(c.LabNodes()[0].Addr)+`:7402 >> s3.env`)
	schedule = "unset $(env | grep -ioE '^[a-z]*_proxy'); " + schedule
	c.FailsAs("n1", schedule+"s3://bucket --credentials s3.env --name offsite", "certificate")
	schedule = in + "export SSL_CERT_FILE=$PWD/ca.pem; " + schedule
	c.FailsAs("n1", schedule+"s3://bucket --credentials s3.env", "--replace")
	c.ContainsAs("n1", schedule+"s3://bucket --credentials s3.env --name offsite", "any node")
	c.PrintsAs("n1", "unum secret list | cut -d' ' -f1", "NAME offsite.credentials")
	run("offsite", "succeeded")
}

// A repeated restore rolls an unfinished volume back, but keeps what somebody has written there meanwhile.
func TestResumedRestoreKeepsFiles(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Backup)
	t.Parallel()
	c := harness.UpForBackups(t, t.TempDir(), 1)
	c.OK(`head -c 40M /dev/urandom > /unum/first; create b; head -c 40M /dev/urandom > /unum/second; create b; tree /unum > want`, "")
	c.Lab("down")

	c = harness.UpForBackups(t, c.Dir, 1)
	for i, file := range []string{"unum-receive.unfinished/files/first", "second"} {
		c.OK(fmt.Sprintf("unum backup restore b --identity key & await '! kill -0 $! || test -e /unum/%s'; kill -9 $!; wait $! || echo %d > /unum/mine", file, i), "")
	}
	c.OK("restore b; tree /unum | diff want -; cat /unum/.snapshot/before-restore*/mine | sort", "are kept in.*\n0\n1\n$")
}
