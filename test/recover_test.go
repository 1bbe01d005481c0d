package test

import (
	"strings"
	"testing"
	"time"
)

// Two of three machines lose power permanently. The survivor's directory is exported without a
// cluster, then one command brings the cluster back and lists what it lacks.
func TestMajorityLost(t *testing.T) {
	t.Parallel()
	c := up(t, 3)
	// says runs a script on the survivor, and checks its exit code and some words of its output.
	says := func(script string, code int, words ...string) {
		t.Helper()
		out, got := c.sh("n1", "cd /; "+script)
		for _, w := range words {
			if !strings.Contains(out, w) {
				t.Errorf("%s: no %q in\n%s", script, w, out)
			}
		}
		if got != code {
			t.Fatalf("%s: exit code %d, want %d\n%s", script, got, code, out)
		}
	}
	c.must("n1", `cd /unum && head -c 3M /dev/urandom > f && UNUM volume snapshot root s && echo more >> f &&
		UNUM volume create scratch && UNUM volume set scratch --copies 1 && sync && sha256sum f .snapshot/s/f > /var/lib/sums`)
	// Each of these files has one block, on one of the three nodes.
	until(t, "n1 keeps only some blocks of the volume with one copy", time.Minute, func() bool {
		out, _ := c.sh("n1", "UNUM record get settings/placement")
		return strings.Contains(out, `"copies":1`)
	})
	c.must("n2", "cd /unum/scratch && for i in $(seq 40); do head -c 200K /dev/urandom > $i && sync $i; done && sha256sum * > ../scratch-sums && sync ../scratch-sums")
	c.must("n1", "UNUM fsck") // its replicas are up to date now
	c.lab("kill", "n2", "n3")

	until(t, "status advises the recovery", time.Minute, func() bool {
		out, _ := c.sh("n1", "UNUM status")
		return strings.Contains(out, "sudo unum recover n2 n3")
	})
	says("UNUM remove --force n2", 125, "sudo unum recover n2 n3")
	says("UNUM recover n2 n3 </dev/null", 125, "may be missing", "not confirmed", "--yes")
	says("echo no | script -qec 'UNUM recover n2 n3' /dev/null", 125, "stay off permanently?", "not confirmed")
	says("UNUM volume export root >/dev/null", 125, "its node is running")
	c.lab("kill", "n1")
	c.lab("start", "--no-wait", "n1")
	until(t, "the survivor's daemon stops", time.Minute, func() bool { _, code := c.sh("n1", "UNUM down"); return code == 0 })

	says("UNUM up -d --without n2", 125, "sudo unum recover")
	says(`mkdir /var/lib/ro /var/lib/out && mount --bind -o ro /var/lib/unum /var/lib/ro && cd /var/lib/out &&
		UNUM volume export root --dir ../ro > ../root.backup; code=$?; umount ../ro; [ $code = 0 ] && tar -xf ../root.backup && head -1 ../sums | sha256sum -c`, 0, "f: OK")
	says("UNUM volume export scratch 2>/var/lib/left >/var/lib/scratch.backup", 4)

	says("echo yes | script -qec 'UNUM recover n2 n3' /dev/null", 4, "continues without n2, n3", "/unum/scratch/")
	says("UNUM recover --yes n2,n3 > /var/lib/listed", 4)
	until(t, "/unum is mounted", time.Minute, func() bool { _, code := c.sh("n1", "test -e /unum/f"); return code == 0 })
	says("cd /unum && sha256sum -c /var/lib/sums", 0)
	// The list has exactly the files that cannot be read, and the export has left out the same.
	says(`cd /unum/scratch && sha256sum -c ../scratch-sums 2>/dev/null | sed -n 's/: FAILED open or read$//p' | sort > /var/lib/unreadable && test -s /var/lib/unreadable &&
		sed 's|^/unum/scratch/||' /var/lib/listed | sort | diff - /var/lib/unreadable &&
		sed -n 's/^unum: left out: //p' /var/lib/left | sort | diff - /var/lib/unreadable`, 0)
	says(`UNUM volume receive found < /var/lib/scratch.backup && cd /unum/found && sha256sum -c --ignore-missing ../scratch-sums &&
		[ $(ls | cat - /var/lib/unreadable | wc -l) = 40 ]`, 0)
	says("xargs rm < /var/lib/listed && UNUM recover --yes n2 n3", 0)

	c.lab("wipe", "n2")
	c.lab("start", "n2")
	c.must("n2", "cd /unum && head -c 1M /dev/urandom > new && sync new && UNUM run true")
	if got, want := c.must("n2", "cd /unum && sha256sum f .snapshot/s/f"), c.must("n1", "cat /var/lib/sums"); got != want {
		t.Errorf("a new machine reads\n%swant\n%s", got, want)
	}
}
