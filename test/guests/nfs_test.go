package guests

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"
)

const (
	// takeovers is how often the serving node loses power while the client holds its lock.
	takeovers = 10
	// lasting is how many files stay in the changing directory.
	lasting = 20000
)

// nfsClient is a guest that mounts a lab's share at /mnt, through a floating address.
type nfsClient struct {
	*guest
	lab     *lab
	address string
	version string // of the current subtest
	dir     string // of the current subtest, relative to the share
}

// TestKernelNFS runs Debian's NFS client against a share. Its subtests are independent of each other.
func TestKernelNFS(t *testing.T) {
	if image == "" {
		t.Skip("boots an emulated machine: make test-guests")
	}
	c := &nfsClient{guest: newGuest(t, "alpha", 1), lab: newLab(t)}
	c.address = c.lab.addr(241)
	c.lab.must(t, "n1", fmt.Sprintf("unum volume create data; unum share add data /unum/data --nfs --allow %s --address %s", c.lab.subnet, c.address))
	c.boot(t)
	c.must(t, fmt.Sprintf("ip addr add %s/%d dev eth0", c.lab.addr(253), c.lab.subnet.Bits()))
	for _, version := range []string{"4.0", "4.1", "4.2"} {
		t.Run(version, func(t *testing.T) {
			c.must(t, fmt.Sprintf("mount -t nfs -o vers=%s %s:/data /mnt; grep /mnt /proc/mounts", version, c.address), "vers="+version)
			defer c.must(t, "umount /mnt || umount -lf /mnt")
			for _, s := range []struct {
				name string
				run  func(*testing.T)
			}{{"git", c.git}, {"snapshot", c.snapshot}, {"lock", c.lock}, {"listing", c.listing}} {
				t.Run(s.name, func(t *testing.T) {
					defer func() {
						if t.Failed() {
							log, _ := c.run("dmesg | tail")
							t.Logf("%s:\n%s", c.name, log)
							c.lab.report(t)
						}
					}()
					c.version, c.dir = version, s.name+"-"+version
					c.lab.do(t, "start", strings.Join(labNodes, ","))
					c.lab.must(t, "n1", "mkdir -m 777 /unum/data/"+c.dir)
					s.run(t)
				})
			}
		})
	}
}

// holder returns the node that has the floating address.
func (c *nfsClient) holder(t *testing.T) string {
	t.Helper()
	for end := time.Now().Add(patience); time.Now().Before(end); time.Sleep(time.Second) {
		for _, n := range labNodes {
			if c.lab.must(t, n, "ip -4 -o addr show to "+c.address) != "" {
				return n
			}
		}
	}
	t.Fatalf("no node has %s", c.address)
	return ""
}

// python returns the command line that runs a script of testdata, here or in the guest.
func python(t *testing.T, script string, args ...any) string {
	t.Helper()
	text, err := os.ReadFile("testdata/" + script)
	if err != nil {
		t.Fatal(err)
	}
	return "python3 -c '" + strings.ReplaceAll(string(text), "'", `'\''`) + "' " + strings.TrimSpace(fmt.Sprintln(args...))
}

// onNode starts a script on a node, in the subtest's directory.
func (c *nfsClient) onNode(t *testing.T, node, name, script string) *dialogue {
	t.Helper()
	return talk(t, name+" on "+node, c.lab.command(t.Context(), "exec", node, "--", "sh", "-ec", "cd /unum/data/"+c.dir+"; exec "+script))
}

// onClient starts a script as ana in the guest, in the subtest's directory.
func (c *nfsClient) onClient(t *testing.T, name, script string) *dialogue {
	t.Helper()
	return talk(t, name+" on the client", c.ssh(t.Context(), "cd /mnt/"+c.dir+" && exec "+asAna+script))
}

func (c *nfsClient) git(t *testing.T) {
	c.must(t, `cd /home/ana; test -d source || `+asAna+`sh -ec 'git init -q source; cd source; cp -r /usr/lib/python3*/asyncio /usr/lib/python3*/email .
		ln -s email link; install -m 755 /bin/true program; git add .; git -c user.name=Ana -c user.email=ana@example.org commit -qm first'`)
	began := time.Now()
	head := c.must(t, "cd /mnt/"+c.dir+"; "+asAna+`sh -ec 'git clone -q file:///home/ana/source clone; cd clone; git fsck --full --strict; git status --porcelain; git rev-parse HEAD'`)
	t.Logf("git clone, fsck and status took %.1f s", time.Since(began).Seconds())
	if want := c.must(t, "cd /home/ana/source; "+asAna+"git rev-parse HEAD"); head != want {
		t.Fatalf("the clone has\n%s\nwant %s", head, want)
	}
	for _, n := range labNodes {
		const git = "git --git-dir=.git --work-tree=. --no-optional-locks "
		if got := c.lab.must(t, n, "cd /unum/data/"+c.dir+"/clone; "+git+"fsck --full --strict; "+git+"status --porcelain; "+git+"rev-parse HEAD"); got != head {
			t.Errorf("%s sees\n%s\nwant %s", n, got, head)
		}
	}
}

// snapshot: a file that is open in a snapshot stays that snapshot's on the next server.
func (c *nfsClient) snapshot(t *testing.T) {
	c.lab.must(t, "n1", fmt.Sprintf(`cd /unum/data; for v in one two; do echo $v > %[1]s/f; unum volume snapshot data %[1]s-$v; done; echo live > %[1]s/f`, c.dir))
	one, two := fmt.Sprintf("/mnt/.snapshot/%[1]s-one/%[1]s/f", c.dir), fmt.Sprintf("/mnt/.snapshot/%[1]s-two/%[1]s/f", c.dir)
	c.until(t, "ls /mnt/.snapshot | grep -x "+c.dir+"-two") // the client caches listings
	c.must(t, "cat "+two+" "+one+" /mnt/"+c.dir+"/f", "two\none\nlive")
	c.expect(t, "touch "+one, 1, "Read-only file system")
	c.expect(t, "ls -a /mnt | grep -x .snapshot", 1)

	reader := c.onClient(t, "reader", "sh -ec 'exec 3< "+one+"; echo open; read line; dd iflag=direct bs=4096 status=none <&3'")
	reader.hear(t, "open")
	c.lab.do(t, "kill", c.holder(t))
	reader.ask(t, "one")
	reader.end(t)
}

// lock: a program on each node waits for the client's lock, and must get it only after the last record.
func (c *nfsClient) lock(t *testing.T) {
	writer := c.onClient(t, "writer", python(t, "records.py", "write", "records"))
	var records int
	var waited float64
	writer.ask(t, "%d %f", &records, &waited)
	waiters := map[string]*dialogue{}
	wait := func(node string) {
		waiters[node] = c.onNode(t, node, "waiter", python(t, "records.py", "wait", "records"))
		waiters[node].hear(t, "waiting")
	}
	for _, n := range labNodes {
		wait(n)
	}
	stillWaiting := func(when string) {
		for _, w := range waiters {
			if len(w.lines) > 0 {
				t.Fatalf("%s: %s has stopped waiting: %s", when, w.name, w.rest(time.Second))
			}
		}
	}
	other := c.onClient(t, "other holder", "sh -ec 'exec 3> other; flock 3; echo locked; cat'")
	other.hear(t, "locked")
	var waits []float64
	for i := 1; i <= takeovers; i++ {
		dead := c.holder(t)
		c.lab.do(t, "kill", dead)
		if i == takeovers {
			other.in.Close()
		}
		writer.ask(t, "%d %f", &records, &waited)
		waits = append(waits, waited)
		t.Logf("takeover %d, from %s: the client waited %.1f s; %d records", i, dead, waited, records)
		c.lab.do(t, "start", dead)
		wait(dead)
		if writer.ask(t, "%d %f", &records, &waited); waited > 2 {
			t.Logf("after takeover %d the client waited another %.1f s", i, waited)
		}
		stillWaiting(fmt.Sprint("takeover ", i))
	}
	slices.Sort(waits)
	t.Logf("the client waited %.1f to %.1f s, median %.1f s", waits[0], waits[len(waits)-1], waits[len(waits)/2])

	// The client has released its other lock while nobody served it, and so has not reclaimed it. That lock ends
	// with the grace period, which the writer's must survive.
	began := time.Now()
	other.end(t)
	c.lab.must(t, "n1", `python3 -c 'import fcntl, sys; fcntl.lockf(open(sys.argv[1]), fcntl.LOCK_SH)' /unum/data/`+c.dir+"/other")
	t.Logf("the lock that was not reclaimed ended after another %.0f s", time.Since(began).Seconds())
	writer.ask(t, "%d %f", &records, &waited)
	stillWaiting("after the grace period")

	writer.in.Close()
	writer.hear(t, "%d %f", &records, &waited)
	writer.end(t)
	for _, w := range waiters {
		w.hear(t, fmt.Sprintf("locked %d", records))
		w.end(t)
	}
}

// listing: the client lists a third of a changing directory through one node, and the rest through another.
func (c *nfsClient) listing(t *testing.T) {
	c.onNode(t, "n1", "fill", python(t, "listing.py", "fill", ".", lasting)).end(t)
	dead := c.holder(t)
	survivor := labNodes[(slices.Index(labNodes, dead)+1)%len(labNodes)]
	churn := c.onNode(t, survivor, "churn", python(t, "listing.py", "churn", ".", lasting))
	var before, changes int
	churn.ask(t, "%d", &before)
	// With the default of 1 MiB, one reply would hold the rest of the directory.
	c.must(t, fmt.Sprintf("mount -t nfs -o vers=%s,rsize=32768,nosharecache %s:/data /srv", c.version, c.address))
	defer c.must(t, "umount /srv || umount -lf /srv")
	requests := func() (n int) {
		fmt.Sscanf(c.must(t, "sed -n '/ on .srv /,$p' /proc/self/mountstats | grep -w READDIR:"), "READDIR: %d", &n)
		return n
	}
	lister := c.onClient(t, "lister", python(t, "listing.py", "list", "/srv/"+c.dir, lasting))
	lister.hear(t, "paused")
	churn.ask(t, "%d", &before)
	for changes < before+200 { // many of them among the entries that are already listed
		churn.ask(t, "%d", &changes)
	}
	first := requests()
	c.lab.do(t, "kill", dead)
	began := time.Now()
	lister.ask(t, "missed 0 repeated 0")
	lister.end(t)
	took, rest := time.Since(began), requests()-first
	if rest < 2 {
		t.Errorf("the client had read the directory before the takeover: %d requests before, %d after", first, rest)
	}
	churn.ask(t, "%d", &changes)
	churn.end(t)
	t.Logf("the takeover and %d further requests took %.1f s; %d files were replaced during the listing", rest, took.Seconds(), changes-before)
}
