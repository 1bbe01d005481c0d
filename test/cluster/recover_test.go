package cluster

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

// Two of three machines lose power permanently. The survivor's directory is exported without a
// cluster, then one command brings the cluster back and lists what it lacks.
func TestMajorityLost(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Cluster)
	t.Parallel()
	c := harness.Up(t, 3)
	scratch := "T=" + t.TempDir() + "; cd /; " // it outlasts the power cuts
	// says runs a script on the survivor, and checks its exit code and some words of its output.
	says := func(script string, code int, words ...string) {
		t.Helper()
		out, got := c.Sh("n1", scratch+script)
		for _, w := range words {
			if !strings.Contains(out, w) {
				t.Errorf("%s: no %q in\n%s", script, w, out)
			}
		}
		if got != code {
			t.Fatalf("%s: exit code %d, want %d\n%s", script, got, code, out)
		}
	}
	c.Must("n1", scratch+`cd /unum && head -c 3M /dev/urandom > f && UNUM volume snapshot root s && echo more >> f &&
		UNUM volume create scratch && UNUM volume set scratch --copies 1 && sync /unum && sha256sum f .snapshot/s/f > $T/sums`)
	// Each of these files has one block, on one of the three nodes.
	harness.Until(t, "n1 keeps only some blocks of the volume with one copy", time.Minute, func() bool {
		out, _ := c.Sh("n1", "UNUM record get settings/placement")
		return strings.Contains(out, `"copies":1`)
	})
	c.Must("n2", "cd /unum/scratch && for i in $(seq 40); do head -c 200K /dev/urandom > $i && sync $i; done && sha256sum * > ../scratch-sums && sync ../scratch-sums")
	c.Must("n1", "UNUM fsck") // its replicas are up to date now
	c.Lab("kill", "n2", "n3")

	harness.Until(t, "status advises the recovery", time.Minute, func() bool {
		out, _ := c.Sh("n1", "UNUM status")
		return strings.Contains(out, "sudo unum recover n2 n3")
	})
	says("UNUM remove --force n2", 125, "sudo unum recover n2 n3")
	says("UNUM recover n2 n3 </dev/null", 125, "may be missing", "not confirmed", "--yes")
	says("echo no | script -qec 'UNUM recover n2 n3' /dev/null", 125, "stay off permanently?", "not confirmed")
	says("UNUM volume export root >/dev/null", 125, "its node is running")
	c.Lab("kill", "n1")
	c.Lab("start", "--no-wait", "n1")
	harness.Until(t, "the survivor's daemon stops", time.Minute, func() bool { _, code := c.Sh("n1", "UNUM down"); return code == 0 })

	says("UNUM up -d --without n2", 125, "sudo unum recover")
	says("UNUM up -d --without n2,n3", 125, "sudo unum recover n2 n3")
	says(`mkdir $T/ro $T/out && mount --bind -o ro /var/lib/unum $T/ro && cd $T/out &&
		UNUM volume export root --dir ../ro > ../root.backup; code=$?; umount ../ro; [ $code = 0 ] && tar -xf ../root.backup && head -1 ../sums | sha256sum -c`, 0, "f: OK")
	says("UNUM volume export scratch 2>$T/left >$T/scratch.backup", 4)

	says("echo yes | script -qec 'UNUM recover n2 n3' /dev/null", 4, "continues without n2, n3", "/unum/scratch/")
	says("UNUM recover --yes n2,n3 > $T/listed", 4)
	harness.Until(t, "/unum is mounted", time.Minute, func() bool { _, code := c.Sh("n1", "test -e /unum/f"); return code == 0 })
	says("cd /unum && sha256sum -c $T/sums", 0)
	// The list has exactly the files that cannot be read, and the export has left out the same.
	says(`cd /unum/scratch && sha256sum -c ../scratch-sums 2>/dev/null | sed -n 's/: FAILED open or read$//p' | sort > $T/unreadable && test -s $T/unreadable &&
		sed 's|^/unum/scratch/||' $T/listed | sort | diff - $T/unreadable &&
		sed -n 's/^unum: left out: //p' $T/left | sort | diff - $T/unreadable`, 0)
	says(`UNUM volume receive found < $T/scratch.backup && cd /unum/found && sha256sum -c --ignore-missing ../scratch-sums &&
		[ $(ls | cat - $T/unreadable | wc -l) = 40 ]`, 0)
	says("xargs rm < $T/listed && UNUM recover --yes n2 n3", 0)

	c.Lab("wipe", "n2", "n3")
	c.Lab("start", "n2")
	c.AwaitHealthy(t, "a new machine has joined", "n1", "n2")
	c.Must("n2", "cd /unum && head -c 1M /dev/urandom > new && sync new && UNUM run true")
	if got, want := c.Must("n2", "cd /unum && sha256sum f .snapshot/s/f"), c.Must("n1", scratch+"cat $T/sums"); got != want {
		t.Errorf("a new machine reads\n%swant\n%s", got, want)
	}
}

// Three of five machines lose power under load, and the survivors keep running. After the
// recovery every file has its content or is listed, and files that were open give errors.
func TestThreeOfFiveLost(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Cluster)
	t.Parallel()
	c := harness.Up(t, 5)
	harness.Until(t, "blocks are spread over the nodes", time.Minute, func() bool { _, code := c.Sh("n1", "UNUM record get settings/placement"); return code == 0 })
	c.Must("n1", `cd /unum && UNUM volume create v && mkdir load && for i in $(seq 30); do for d in . v; do head -c 200K /dev/urandom > $d/f$i && sync $d/f$i; done; done &&
		sha256sum /unum/f* /unum/v/f* > sums && echo open > held && sync /unum && UNUM fsck`)
	c.Must("n5", `cd /; setsid sh -c 'exec 3>>/unum/held; touch /run/held; until [ -e /run/write ]; do sleep 0.1; done; /bin/echo late >&3; echo $? > /run/code' >/dev/null 2>&1 </dev/null &
		`+harness.UntilThere("/run/held"))
	var ledgers []*harness.Ledger
	for _, n := range []string{"n1", "n4", "n5"} {
		l := c.StartLedger(n, "/unum/load/"+n)
		defer l.Stop()
		l.AwaitMore(t, "before the loss", 50)
		ledgers = append(ledgers, l)
	}
	c.Lab("kill", "n1", "n2", "n3")
	out, _, code := c.Unum(2*time.Minute, "lab", "exec", "--name", c.Name, "n4", "--", c.Bin, "recover", "--yes", "n1", "n2", "n3")
	listed := strings.Fields(out)
	if code != 4*min(len(listed), 1) {
		t.Fatalf("exit code %d after listing %q", code, listed)
	}
	slices.Sort(listed)
	for _, n := range []string{"n4", "n5"} {
		out, _ := c.Sh(n, "sha256sum --quiet -c /unum/sums 2>/dev/null | sed 's/: FAILED open or read$//' | LC_ALL=C sort")
		if got := strings.Fields(out); !slices.Equal(got, listed) {
			t.Errorf("%s cannot read %q; listed were %q", n, got, listed)
		}
	}
	if got := c.Must("n5", "touch /run/write; until [ -s /run/code ]; do sleep 0.1; done; cat /run/code /unum/held"); got != "1\nopen\n" {
		t.Errorf("a write to a file that was open during the recovery gave %q", got)
	}
	for _, l := range ledgers[1:] {
		l.AwaitMore(t, "after the recovery", 20)
	}
	c.AwaitHealthy(t, "after the recovery", "n4", "n5")
	t.Logf("%d of 60 files are lost", len(listed))
}
