package test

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
)

// linkSites makes the cluster of b dial that of a. The sites get the names a and b.
func (c *cluster) linkSites(a, b, flags string) (token string) {
	c.t.Helper()
	token = strings.TrimSpace(c.must(a, "UNUM site invite b "+flags))
	c.must(b, "UNUM site link a "+token)
	return token
}

// succeeds repeats a script until it does.
func (c *cluster) succeeds(node, script string) {
	c.t.Helper()
	var out string
	if !holds(hangLimit, func() bool { var code int; out, code = c.sh(node, script); return code == 0 }) {
		c.t.Fatalf("%s: %s keeps failing: %s", node, script, out)
	}
}

// treeOf lists the files of a directory with their attributes and checksums.
func (c *cluster) treeOf(node, dir string) string {
	c.t.Helper()
	return strings.TrimSpace(c.must(node, "cd "+dir+` && find . -printf '%p %M %n %U %G %T@ %l\n' -type f -exec cksum {} + > /run/tree && sort /run/tree`))
}

func (c *cluster) sameTree(node, dir, want string) {
	c.t.Helper()
	if got := c.treeOf(node, dir); got != want {
		c.t.Fatalf("%s has in %s:\n%.2000s\nwant:\n%.2000s", node, dir, got, want)
	}
}

// received returns the bytes of the only mirror's current or last transfer.
func (c *cluster) received(node string) (n int) {
	c.t.Helper()
	fmt.Sscan(c.must(node, `UNUM volume mirrors --json | sed -n 's/.*"received_bytes": *\([0-9]*\).*/\1/p'`), &n)
	return n
}

func TestMirror(t *testing.T) {
	testenv.Declare(t, testenv.Quick, testenv.Backup)
	t.Parallel()
	c := up(t, 1, "--sites", "2")
	token := c.linkSites("n1", "n2", "")
	c.failsWith("n2", "UNUM site link again "+token, "already been used")
	c.must("n1", `set -e; UNUM volume create v; UNUM volume create private; UNUM site grant b --volume v --mirror; cd /unum/v
		mkdir d; echo 1 > d/f; ln d/f hard; ln -s d/f soft; head -c 3M /dev/urandom > big; chown 1234:99 big; setfacl -m u:7:r big`)
	c.prints("n2", "UNUM site list | tail -1 | xargs", "a connected - v:mirror -")
	c.failsWith("n2", "UNUM volume mirror a:private", "not granted")
	c.must("n2", "UNUM volume mirror a:v --every 1h")
	first := c.treeOf("n1", "/unum/v")
	c.sameTree("n2", "/unum/v", first)
	c.failsWith("n2", "touch /unum/v/x", "Read-only")

	c.must("n1", "cd /unum/v; echo 2 > d/f; mv big d/moved; cp /bin/true sh; chmod 6755 sh")
	c.prints("n2", "cd /unum/v/d; exec 3<f; UNUM volume mirror a:v >/dev/null; echo $(cat - f <&3; /bin/pwd; stat -c %a ../sh)", "1 2 /unum/v/d 755")
	c.sameTree("n2", "$(ls -d /unum/v/.snapshot/* | head -1)", first)

	c.must("n1", "rm /unum/v/sh")
	c.failsWith("n2", `cd /unum/v; exec 3<d/moved 4<sh; s=$(ls .snapshot | tail -1); UNUM volume mirror a:v && UNUM volume snapshot --delete v $s &&
		cmp - d/moved <&3 && cat <&4`, "cat: -: Stale file handle")
	c.must("n2", "UNUM volume promote v && echo new > /unum/v/new && UNUM site grant a --volume v --mirror")
	c.must("n1", "echo late > /unum/v/late; rm /unum/v/d/moved")
	c.failsWith("n1", "UNUM volume mirror b:v", "--demote")
	c.prints("n1", "UNUM volume mirror b:v --demote >/run/said 2>&1 && grep -q backups /run/said && cat /unum/v/.snapshot/demoted-*/late", "late")
	c.sameTree("n1", "/unum/v", c.treeOf("n2", "/unum/v"))
	if n := c.received("n1"); n == 0 || n > 100_000 {
		t.Errorf("the former source has received %d bytes", n)
	}
}

// TestMirrorOutlivesItsSource uses the default interval.
func TestMirrorOutlivesItsSource(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Backup)
	t.Parallel()
	c := up(t, 1, "--sites", "2")
	c.linkSites("n1", "n2", "")
	c.must("n1", "UNUM volume create v && UNUM site grant b --volume v --mirror && echo old > /unum/v/f && head -c 4M /dev/urandom > /unum/v/large")
	began := time.Now()
	if c.must("n2", "UNUM volume mirror a:v --limit 512K"); time.Since(began) < 6*time.Second {
		t.Errorf("4 MiB at 512 KiB/s took %v", time.Since(began))
	}
	name := strings.TrimSpace(c.must("n1", "cd /unum/v; echo new > f; UNUM publish f"))
	c.succeeds("n2", "UNUM fetch "+name+" | grep new")

	c.must("n1", "UNUM volume delete v --force")
	c.failsWith("n2", "UNUM volume mirror a:v", "not granted")
	c.must("n1", "UNUM volume create v && UNUM site grant b --volume v --mirror")
	c.prints("n2", "UNUM volume mirror a:v >/dev/null && ls /unum/v", "")
	c.prints("n2", "echo $(cat /unum/v/.snapshot/*/f | uniq)", "old new")
}

// TestSiteBehindNAT drops connections to n2 and translates its source ports. The translator then forgets a connection silently.
func TestSiteBehindNAT(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Backup)
	testenv.Program(t, "nft")
	t.Parallel()
	c := up(t, 1, "--sites", "2")
	translate := func(ports string) {
		c.must("n2", fmt.Sprintf(`nft 'table ip router; delete table ip router; table ip router {
			chain outbound { type nat hook postrouting priority 100; ip daddr %[1]s meta l4proto tcp masquerade to :%[2]s; }
			chain inbound { type filter hook prerouting priority -300; ip saddr %[1]s tcp dport != %[2]s drop; }
		}'`, c.labNodes()[0].Addr, ports))
	}
	translate("20000-20999")
	c.failsWith("n1", "UNUM site link b "+c.must("n2", "UNUM site invite a"), "must be reachable")
	c.linkSites("n1", "n2", "")
	c.must("n1", "UNUM volume create outer && UNUM site grant b --volume outer --mirror")
	c.must("n2", "UNUM volume create inner && UNUM site grant a --volume inner --mirror && UNUM volume mirror a:outer")
	c.must("n1", "UNUM volume mirror b:inner")

	translate("21000-21999")
	c.must("n1", "echo inward > /unum/outer/f")
	c.must("n2", "echo outward > /unum/inner/f")
	c.succeeds("n1", "grep outward /unum/inner/f")
	c.succeeds("n2", "grep inward /unum/outer/f")
}

// TestMirrorUnderFaults has the source dial, through the one address of a node that does not lead.
func TestMirrorUnderFaults(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Backup)
	t.Parallel()
	c := up(t, 3, "--sites", "2", "--clients", "1")
	c.lab("login")
	at, source := c.labNodes()[1], "n5"
	if c.stateLeader("n1") == at.Name {
		at = c.labNodes()[2]
	}
	c.linkSites("n1", source, "--address "+at.Addr.String())
	const fill = "for i in $(seq 50); do echo $0 $$ > /unum/v/f$i; done; head -c 16M /dev/urandom > /unum/v/large; date +%N > /unum/v/last"
	c.must(source, "UNUM volume create v && UNUM site grant a --volume v --mirror && UNUM user add ben --uid 1000 && chown 1000 /unum/v && sync /unum/v && "+fill)
	here := at.Name
	c.failsWith(here, "UNUM volume mirror b:v", "--numeric-owners")
	halfway := func() {
		t.Helper()
		c.must(here, "UNUM volume mirror b:v --no-wait --numeric-owners --every 1h --limit 256K")
		until(t, "the transfer is under way", hangLimit, func() bool { n := c.received(here); return n > 2<<20 && n < 8<<20 })
	}
	finish := func() { t.Helper(); c.succeeds(here, "UNUM volume mirror b:v --limit 0") }

	halfway()
	c.failsWith(here, "ls /unum/v", "Permission denied")
	c.failsWith(here, "UNUM volume promote v --force", "no complete copy")
	c.lab("cut", "n1,n2,n3", "n4,n5,n6")
	c.succeeds(here, "UNUM volume mirrors | grep failing")
	c.must(here, "echo local work > /unum/local; sync /unum/local")
	c.awaitCondition(c.stateLeader(here), "mirror-behind")
	c.lab("heal")
	if finish(); c.received(here) > 15<<20+1<<19 {
		t.Errorf("the resumed transfer has %d bytes", c.received(here))
	}
	complete := c.treeOf(source, "/unum/v")
	c.failsWith("n7", "cat /unum/v/last", "Permission denied")
	c.failsWith(here, "cd /unum; UNUM tx -- cat v/last", "Permission denied")

	c.must(source, "mv /unum/v/f1 /unum/v/renamed; "+fill)
	halfway()
	for _, n := range three {
		c.sameTree(n, "/unum/v", complete)
	}
	c.prints(here, "UNUM find /unum/v -name renamed; UNUM find /unum/v -name f1; UNUM du /unum/v >/dev/null", "/unum/v/f1")
	for _, victim := range []string{c.stateLeader(here), c.stateLeader(source)} {
		c.lab("kill", victim)
		c.lab("start", victim)
	}
	finish()
	complete = c.treeOf(source, "/unum/v")
	c.sameTree(here, "/unum/v", complete)

	c.must(here, "UNUM volume set v --quota 20M")
	c.must(source, "cp /unum/v/large /unum/v/more")
	c.failsWith(here, "UNUM volume mirror b:v", "quota")
	c.sameTree(here, "/unum/v", complete)
	c.must(here, "UNUM volume set v --quota 1G")
	finish()
	complete = c.treeOf(source, "/unum/v")

	c.must(source, "rm /unum/v/more; mv /unum/v/renamed /unum/v/z; "+fill)
	halfway()
	c.must(source, "UNUM site revoke a --volume v")
	c.succeeds(here, "UNUM volume mirrors | grep 'not granted'")
	c.failsWith(here, "UNUM volume promote v", "--force")
	c.must(source, "UNUM site grant a --volume v --mirror")
	c.must(here, "UNUM volume promote v --force")
	c.sameTree(here, "/unum/v", complete)
	c.succeeds("n7", "echo laptop > /unum/v/new")
	c.awaitCondition(c.stateLeader(here), "mirror-diverged")
	c.awaitCondition(c.stateLeader(source), "mirror-diverged")
	c.must(here, "UNUM site remove b && UNUM fsck")
	c.succeeds(source, "UNUM site list | grep 'unreachable.*unknown there'")
}

// TestShopOutlivesItsSite follows the guide: the ticket shop's site is destroyed under load, and later takes the shop back.
func TestShopOutlivesItsSite(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Backup)
	reg := buildImages(t, ticketImages...)
	c := up(t, 1, "--sites", "2")
	c.lab("connect")
	c.linkSites("n1", "n2", "")
	example, _ := filepath.Abs("../examples/tickets")
	c.must("n1", "set -e; UNUM volume create shop; UNUM site grant b --volume shop --mirror; cp "+example+`/* /unum/shop
		sed -i 's,- data:,- ./data:,' /unum/shop/compose.yaml`)
	deploy := func(node string) {
		c.must(node, reg.serveOn(c, node)+"echo same-at-both | UNUM secret set tickets-password && UNUM apply /unum/shop/compose.yaml")
	}
	sell := func(node, firstBuyer int, meanwhile func(*crowd)) *crowd {
		cr := &crowd{t: t, nodes: c.labNodes()[node : node+1], confirmed: map[int]string{}, web: http.Client{Timeout: 10 * time.Second}}
		ctx, leave := context.WithCancel(t.Context())
		var buying sync.WaitGroup
		defer buying.Wait()
		defer leave()
		for i := range 10 {
			buying.Go(func() { cr.buy(ctx, firstBuyer+i) })
		}
		until(t, "the shop sells", hangLimit, func() bool { return cr.sold() >= 30 })
		meanwhile(cr)
		return cr
	}
	kept := map[int]string{}
	check := func(cr *crowd) {
		var stored map[string]int
		body, _ := cr.ask(0, "GET", "/sales")
		json.Unmarshal(body, &stored)
		for seat, order := range kept {
			if stored[order] != seat {
				t.Fatalf("order %s was confirmed with seat %d, and is stored with %d", order, seat, stored[order])
			}
		}
	}
	deploy("n1")
	var destroyed time.Time
	sell(0, 0, func(cr *crowd) {
		c.must("n2", "UNUM volume mirror a:shop --every 1s")
		cr.mu.Lock()
		maps.Copy(kept, cr.confirmed)
		cr.mu.Unlock()
		c.must("n2", "UNUM volume mirror a:shop")
		c.lab("kill", "n1")
		destroyed = time.Now()
	})
	c.must("n2", "UNUM volume promote shop --force")
	deploy("n2")
	maps.Copy(kept, sell(1, 100, check).confirmed)
	if t.Logf("the other site had sold 30 seats after %v", time.Since(destroyed)); time.Since(destroyed) > 5*time.Minute {
		t.Error("that is too late")
	}

	c.lab("start", "n1")
	c.must("n2", "UNUM site grant a --volume shop --mirror")
	c.must("n1", "UNUM app stop shop")
	c.succeeds("n1", "UNUM volume mirror b:shop --demote")
	c.must("n2", "UNUM app stop shop")
	c.must("n1", "UNUM volume promote shop")
	c.must("n2", "UNUM volume mirror a:shop --demote")
	deploy("n1")
	sell(0, 200, check)
}
