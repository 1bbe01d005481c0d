package sites

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

// linkSites makes the cluster of b dial that of a. The sites get the names a and b.
func linkSites(c *harness.Cluster, a, b, flags string) (token string) {
	c.T.Helper()
	token = strings.TrimSpace(c.Must(a, "UNUM site invite b "+flags))
	c.Must(b, "UNUM site link a "+token)
	return token
}

// treeOf lists the files of a directory with their attributes and checksums.
func treeOf(c *harness.Cluster, node, dir string) string {
	c.T.Helper()
	return strings.TrimSpace(c.Must(node, "cd "+dir+` && find . -printf '%p %M %n %U %G %T@ %l\n' -type f -exec cksum {} + > /run/tree && sort /run/tree`))
}

func sameTree(c *harness.Cluster, node, dir, want string) {
	c.T.Helper()
	if got := treeOf(c, node, dir); got != want {
		c.T.Fatalf("%s has in %s:\n%.2000s\nwant:\n%.2000s", node, dir, got, want)
	}
}

// received returns the bytes of the only mirror's current or last transfer.
func received(c *harness.Cluster, node string) (n int) {
	c.T.Helper()
	fmt.Sscan(c.Must(node, `UNUM volume mirrors --json | sed -n 's/.*"received_bytes": *\([0-9]*\).*/\1/p'`), &n)
	return n
}

func TestMirror(t *testing.T) {
	testenv.Declare(t, testenv.Quick, testenv.Sites)
	t.Parallel()
	c := harness.Up(t, 1, "--sites", "2")
	token := linkSites(c, "n1", "n2", "")
	c.FailsWith("n2", "UNUM site link again "+token, "already been used")
	c.Must("n1", `set -e; UNUM volume create v; UNUM volume create private; UNUM site grant b --volume v --mirror; cd /unum/v
		mkdir d; echo 1 > d/f; ln d/f hard; ln -s d/f soft; head -c 3M /dev/urandom > big; chown 1234:99 big; setfacl -m u:7:r big`)
	c.Prints("n2", "UNUM site list | tail -1 | xargs", "a connected - v:mirror -")
	c.FailsWith("n2", "UNUM volume mirror a:private", "not granted")
	c.Must("n2", "UNUM volume mirror a:v --every 1h")
	first := treeOf(c, "n1", "/unum/v")
	sameTree(c, "n2", "/unum/v", first)
	c.FailsWith("n2", "touch /unum/v/x", "Read-only")

	c.Must("n1", "cd /unum/v; echo 2 > d/f; mv big d/moved; cp /bin/true sh; chmod 6755 sh")
	c.Prints("n2", "cd /unum/v/d; exec 3<f; UNUM volume mirror a:v >/dev/null; echo $(cat - f <&3; /bin/pwd; stat -c %a ../sh)", "1 2 /unum/v/d 755")
	sameTree(c, "n2", "$(ls -d /unum/v/.snapshot/* | head -1)", first)

	c.Must("n1", "rm /unum/v/sh")
	c.FailsWith("n2", `cd /unum/v; exec 3<d/moved 4<sh; s=$(ls .snapshot | tail -1); UNUM volume mirror a:v && UNUM volume snapshot --delete v $s &&
		cmp - d/moved <&3 && cat <&4`, "cat: -: Stale file handle")
	c.Must("n2", "UNUM volume promote v && echo new > /unum/v/new && UNUM site grant a --volume v --mirror")
	c.Must("n1", "echo late > /unum/v/late; rm /unum/v/d/moved")
	c.FailsWith("n1", "UNUM volume mirror b:v", "--demote")
	c.Prints("n1", "UNUM volume mirror b:v --demote >/run/said 2>&1 && grep -q backups /run/said && cat /unum/v/.snapshot/demoted-*/late", "late")
	sameTree(c, "n1", "/unum/v", treeOf(c, "n2", "/unum/v"))
	if n := received(c, "n1"); n == 0 || n > 100_000 {
		t.Errorf("the former source has received %d bytes", n)
	}
}

// TestMirrorOutlivesItsSource uses the default interval.
func TestMirrorOutlivesItsSource(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Sites)
	t.Parallel()
	c := harness.Up(t, 1, "--sites", "2")
	linkSites(c, "n1", "n2", "")
	c.Must("n1", "UNUM volume create v && UNUM site grant b --volume v --mirror && echo old > /unum/v/f && head -c 4M /dev/urandom > /unum/v/large")
	began := time.Now()
	if c.Must("n2", "UNUM volume mirror a:v --limit 512K"); time.Since(began) < 6*time.Second {
		t.Errorf("4 MiB at 512 KiB/s took %v", time.Since(began))
	}
	name := strings.TrimSpace(c.Must("n1", "cd /unum/v; echo new > f; UNUM publish f"))
	c.AwaitSuccess("n2", "UNUM fetch "+name+" | grep new")

	c.Must("n1", "UNUM volume delete v --force")
	c.FailsWith("n2", "UNUM volume mirror a:v", "not granted")
	c.Must("n1", "UNUM volume create v && UNUM site grant b --volume v --mirror")
	c.Prints("n2", "UNUM volume mirror a:v >/dev/null && ls /unum/v", "")
	c.Prints("n2", "echo $(cat /unum/v/.snapshot/*/f | uniq)", "old new")
	c.Prints("n2", "cat /unum/v/.snapshot/replaced-*/f", "new")
	c.AwaitCondition("n2", "mirror-replaced")
	c.Must("n2", "UNUM volume snapshot --delete v $(cd /unum/v/.snapshot; echo replaced-*)")
	c.Prints("n2", "UNUM volume mirror a:v 2>&1 >/dev/null; UNUM status | grep -c replaced- || true", "0")

	c.Must("n1", "UNUM volume snapshot v empty && echo today > /unum/v/f")
	c.Must("n2", "UNUM volume mirror a:v")
	c.Must("n1", "UNUM volume restore v empty")
	c.Prints("n2", "UNUM volume mirror a:v 2>&1 | grep -q 'rolled back' && ls /unum/v && cat /unum/v/.snapshot/replaced-*/f", "today")
	c.Must("n2", "UNUM volume snapshot --delete v $(cd /unum/v/.snapshot; echo replaced-*)")

	c.Must("n1", "UNUM volume create inner --at /unum/v/inner 2>&1 | grep 'does not include volume inner'")
	c.Must("n2", "UNUM volume mirror a:v && UNUM volume mirrors --json | grep 'does not include.*inner'")
	c.Must("n1", "UNUM site grant b --volume inner --mirror")
	c.Prints("n2", "UNUM volume mirror a:inner >/dev/null && UNUM volume mirrors 2>&1 >/dev/null", "")
}

// TestMirrorOmitsLostFiles damages the only copy of a file's new content at the source.
func TestMirrorOmitsLostFiles(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Sites)
	t.Parallel()
	c := harness.Up(t, 1, "--sites", "2")
	linkSites(c, "n1", "n2", "")
	c.Must("n1", "UNUM volume create v && UNUM site grant b --volume v --mirror && echo good > /unum/v/f")
	c.Must("n2", "UNUM volume mirror a:v --every 1h")
	c.Must("n1", "echo 1 > /unum/v/z; sync /unum/v/z")
	c.WriteLostFile("n1", "/unum/v/f")
	c.AwaitSuccess("n2", `UNUM volume mirror a:v 2>&1 | grep 'lacks.*"f"'`)
	c.Prints("n2", "cd /unum/v; echo $(ls; cat z .snapshot/before-loss-*/f)", "z 1 good")
	c.AwaitCondition("n2", "mirror-incomplete")

	// A new setting restarts the updater, and the limit lets another one interrupt the transfer.
	c.Must("n1", "cd /unum/v; mv f renamed; echo 2 > z; head -c 8M /dev/urandom > large")
	c.Must("n2", "UNUM volume mirror a:v --limit 256K --no-wait")
	harness.Until(t, "the transfer is under way", harness.HangLimit, func() bool { n := received(c, "n2"); return n > 2<<20 && n < 8<<20 })
	c.FailsWith("n2", "UNUM volume mirror a:v --limit 0", `"renamed"`)
	c.Prints("n2", "cd /unum/v; echo $(ls; cat z .snapshot/before-loss-*/f)", "large z 2 good")

	c.Must("n1", "echo repaired > /unum/v/renamed")
	c.Must("n2", "UNUM volume mirror a:v")
	sameTree(c, "n2", "/unum/v", treeOf(c, "n1", "/unum/v"))
	c.Prints("n2", "cat /unum/v/.snapshot/before-loss-*/f; ls /unum/v/.snapshot | grep replaced- || true", "good")
}

// TestSiteBehindNAT drops connections to n2 and translates its source ports. The translator then forgets a connection silently.
func TestSiteBehindNAT(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Sites)
	testenv.Program(t, "nft")
	t.Parallel()
	c := harness.Up(t, 1, "--sites", "2")
	translate := func(ports string) {
		c.Must("n2", fmt.Sprintf(`nft 'table ip router; delete table ip router; table ip router {
			chain outbound { type nat hook postrouting priority 100; ip daddr %[1]s meta l4proto tcp masquerade to :%[2]s; }
			chain inbound { type filter hook prerouting priority -300; ip saddr %[1]s tcp dport != %[2]s drop; }
		}'`, c.LabNodes()[0].Addr, ports))
	}
	translate("20000-20999")
	c.FailsWith("n1", "UNUM site link b "+c.Must("n2", "UNUM site invite a"), "must be reachable")
	linkSites(c, "n1", "n2", "")
	c.Must("n1", "UNUM volume create outer && UNUM site grant b --volume outer --mirror")
	c.Must("n2", "UNUM volume create inner && UNUM site grant a --volume inner --mirror && UNUM volume mirror a:outer")
	c.Must("n1", "UNUM volume mirror b:inner")

	translate("21000-21999")
	c.Must("n1", "echo inward > /unum/outer/f")
	c.Must("n2", "echo outward > /unum/inner/f")
	c.AwaitSuccess("n1", "grep outward /unum/inner/f")
	c.AwaitSuccess("n2", "grep inward /unum/outer/f")
}

// TestMirrorUnderFaults has the source dial, through the one address of a node that does not lead.
func TestMirrorUnderFaults(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Sites)
	t.Parallel()
	c := harness.Up(t, 3, "--sites", "2", "--clients", "1")
	c.Lab("login")
	at, source := c.LabNodes()[1], "n5"
	if c.StateLeader("n1") == at.Name {
		at = c.LabNodes()[2]
	}
	linkSites(c, "n1", source, "--address "+at.Addr.String())
	const fill = "for i in $(seq 50); do echo $0 $$ > /unum/v/f$i; done; head -c 16M /dev/urandom > /unum/v/large; date +%N > /unum/v/last"
	c.Must(source, "UNUM volume create v && UNUM site grant a --volume v --mirror && UNUM user add ben --uid 1000 && chown 1000 /unum/v && sync /unum/v && "+fill)
	here := at.Name
	c.FailsWith(here, "UNUM volume mirror b:v", "--numeric-owners")
	halfway := func() {
		t.Helper()
		c.Must(here, "UNUM volume mirror b:v --no-wait --numeric-owners --every 1h --limit 256K")
		harness.Until(t, "the transfer is under way", harness.HangLimit, func() bool { n := received(c, here); return n > 2<<20 && n < 8<<20 })
	}
	finish := func() { t.Helper(); c.AwaitSuccess(here, "UNUM volume mirror b:v --limit 0") }

	halfway()
	c.FailsWith(here, "ls /unum/v", "Permission denied")
	c.FailsWith(here, "UNUM volume promote v --force", "no complete copy")
	c.Lab("cut", "n1,n2,n3", "n4,n5,n6")
	c.AwaitSuccess(here, "UNUM volume mirrors | grep failing")
	c.Must(here, "echo local work > /unum/local; sync /unum/local")
	c.AwaitCondition(c.StateLeader(here), "mirror-behind")
	c.Lab("heal")
	if finish(); received(c, here) > 15<<20+1<<19 {
		t.Errorf("the resumed transfer has %d bytes", received(c, here))
	}
	complete := treeOf(c, source, "/unum/v")
	c.FailsWith("n7", "cat /unum/v/last", "Permission denied")
	c.FailsWith(here, "cd /unum; UNUM tx -- cat v/last", "Permission denied")

	c.Must(source, "mv /unum/v/f1 /unum/v/renamed; "+fill)
	halfway()
	for _, n := range harness.ThreeNodes {
		sameTree(c, n, "/unum/v", complete)
	}
	c.Prints(here, "UNUM find /unum/v -name renamed; UNUM find /unum/v -name f1; UNUM du /unum/v >/dev/null", "/unum/v/f1")
	for _, victim := range []string{c.StateLeader(here), c.StateLeader(source)} {
		c.Lab("kill", victim)
		c.Lab("start", victim)
	}
	finish()
	complete = treeOf(c, source, "/unum/v")
	sameTree(c, here, "/unum/v", complete)

	c.Must(here, "UNUM volume set v --quota 20M")
	c.Must(source, "cp /unum/v/large /unum/v/more")
	c.FailsWith(here, "UNUM volume mirror b:v", "quota")
	sameTree(c, here, "/unum/v", complete)
	c.Must(here, "UNUM volume set v --quota 1G")
	finish()
	complete = treeOf(c, source, "/unum/v")

	c.Must(source, "rm /unum/v/more; mv /unum/v/renamed /unum/v/z; "+fill)
	halfway()
	c.Must(source, "UNUM site revoke a --volume v")
	c.AwaitSuccess(here, "UNUM volume mirrors | grep 'not granted'")
	c.FailsWith(here, "UNUM volume promote v", "--force")
	c.Must(source, "UNUM site grant a --volume v --mirror")
	c.Must(here, "UNUM volume promote v --force")
	sameTree(c, here, "/unum/v", complete)
	c.AwaitSuccess("n7", "echo laptop > /unum/v/new")
	c.AwaitCondition(c.StateLeader(here), "mirror-diverged")
	c.AwaitCondition(c.StateLeader(source), "mirror-diverged")
	c.Must(here, "UNUM site remove b && UNUM fsck")
	c.AwaitSuccess(source, "UNUM site list | grep 'unreachable.*unknown there'")
}

// TestShopOutlivesItsSite follows the guide: the ticket shop's site is destroyed under load, and later takes the shop back.
func TestShopOutlivesItsSite(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Sites)
	reg := harness.BuildImages(t, harness.TicketImages...)
	testenv.ParallelAfterSetup(t)
	c := harness.Up(t, 1, "--sites", "2")
	c.Lab("connect")
	linkSites(c, "n1", "n2", "")
	example, _ := filepath.Abs("../../examples/tickets")
	c.Must("n1", "set -e; UNUM volume create shop; UNUM site grant b --volume shop --mirror; cp "+example+`/* /unum/shop
		sed -i 's,- data:,- ./data:,' /unum/shop/compose.yaml`)
	deploy := func(node string) {
		c.Must(node, reg.ServeOn(c, node)+"echo same-at-both | UNUM secret set tickets-password && UNUM apply /unum/shop/compose.yaml")
	}
	sell := func(node, firstBuyer int, meanwhile func(*harness.Crowd)) *harness.Crowd {
		cr := &harness.Crowd{T: t, Nodes: c.LabNodes()[node : node+1], Confirmed: map[int]string{}, Web: http.Client{Timeout: 10 * time.Second}}
		ctx, leave := context.WithCancel(t.Context())
		var buying sync.WaitGroup
		defer buying.Wait()
		defer leave()
		for i := range 10 {
			buying.Go(func() { cr.Buy(ctx, firstBuyer+i) })
		}
		harness.Until(t, "the shop sells", harness.HangLimit, func() bool { return cr.Sold() >= 30 })
		meanwhile(cr)
		return cr
	}
	kept := map[int]string{}
	check := func(cr *harness.Crowd) {
		var stored map[string]int
		body, _ := cr.Ask(0, "GET", "/sales")
		json.Unmarshal(body, &stored)
		for seat, order := range kept {
			if stored[order] != seat {
				t.Fatalf("order %s was confirmed with seat %d, and is stored with %d", order, seat, stored[order])
			}
		}
	}
	deploy("n1")
	var destroyed time.Time
	sell(0, 0, func(cr *harness.Crowd) {
		c.Must("n2", "UNUM volume mirror a:shop --every 1s")
		cr.Mu.Lock()
		maps.Copy(kept, cr.Confirmed)
		cr.Mu.Unlock()
		c.Must("n2", "UNUM volume mirror a:shop")
		c.Lab("kill", "n1")
		destroyed = time.Now()
	})
	c.Must("n2", "UNUM volume promote shop --force")
	deploy("n2")
	maps.Copy(kept, sell(1, 100, check).Confirmed)
	if t.Logf("the other site had sold 30 seats after %v", time.Since(destroyed)); time.Since(destroyed) > 5*time.Minute {
		harness.TooSlow(t, "the limit is five minutes")
	}

	c.Lab("start", "n1")
	c.Must("n2", "UNUM site grant a --volume shop --mirror")
	c.Must("n1", "UNUM app stop shop")
	c.AwaitSuccess("n1", "UNUM volume mirror b:shop --demote")
	c.Must("n2", "UNUM app stop shop")
	c.Must("n1", "UNUM volume promote shop")
	c.Must("n2", "UNUM volume mirror a:shop --demote")
	deploy("n1")
	sell(0, 200, check)
}
