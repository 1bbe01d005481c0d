package migration

import (
	"bytes"
	"context"
	"crypto/rand"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/job/migrate/criu"
	"github.com/unum-os/unum/internal/sys/ifaddr"
	"github.com/unum-os/unum/internal/sys/netns"
	"github.com/unum-os/unum/test/harness"
)

func init() { harness.Workers["echo-server"] = echoServerWorker }

func echoServerWorker([]string) int {
	l, err := net.Listen("tcp", ":7000")
	for err == nil {
		var c net.Conn
		if c, err = l.Accept(); err == nil {
			go func() {
				defer c.Close()
				io.Copy(struct{ io.Writer }{c}, struct{ io.Reader }{c}) // without splice
			}()
		}
	}
	fmt.Println(err)
	return 1
}

// lanLab is a lab of three whose pool has the hosts 220 and 221.
type lanLab struct{ harness.MigrationLab }

func upLAN(t *testing.T) lanLab {
	testenv.CRIU(t, criu.Find)
	c := lanLab{harness.MigrationLab{Cluster: harness.Up(t, 3)}}
	c.refuses("UNUM run --net true", "no pool")
	c.Must("n1", "UNUM record put settings/net-pool "+c.host(220)+"-"+c.host(221))
	testenv.Self(t, c.program())
	t.Cleanup(func() { os.Remove(c.program()) })
	return c
}

// program is outside /unum, so that it keeps running on a node that is cut off.
func (c lanLab) program() string { return "/var/lib/unum-lab/" + c.Name + "/worker" }

func (c lanLab) host(n byte) string {
	a := c.LabNodes()[0].Addr.As4()
	a[3] = n
	return netip.AddrFrom4(a).String()
}

func (c lanLab) refuses(script, want string) {
	c.T.Helper()
	if out, code := c.Sh("n1", "cd /unum && "+script); code == 0 || !strings.Contains(out, want) {
		c.T.Errorf("%s: exit code %d: %s; want %q", script, code, out, want)
	}
}

// serve starts an echo server from a node, and returns its job.
func (c lanLab) serve(home, flags string) string {
	return strings.TrimSpace(c.Must(home, "cd / && UNUM run --detach "+flags+" "+harness.AsWorker+"echo-server "+c.program()))
}

// inNetworkOf calls f in a node's network namespace.
func (c lanLab) inNetworkOf(node string, f func() error) error {
	ns, err := netns.Of(c.LabNodes()[slices.Index(harness.ThreeNodes, node)].Proc.Pid)
	if err != nil {
		return err
	}
	defer ns.Close()
	return ns.Do(f)
}

func (c lanLab) connect(node, addr string) (conn net.Conn) {
	c.T.Helper()
	harness.Until(c.T, node+" connects to "+addr, harness.MigrationLimit, func() bool {
		return c.inNetworkOf(node, func() (err error) { conn, err = net.DialTimeout("tcp", addr+":7000", time.Second); return }) == nil
	})
	c.T.Cleanup(func() { conn.Close() })
	return conn
}

// talk keeps a connection from each node busy. The result waits for progress on all of them.
func (c lanLab) talk(addr string, nodes ...string) (alive func()) {
	var rounds []chan error
	for _, node := range nodes {
		conn, round := c.connect(node, addr), make(chan error)
		rounds = append(rounds, round)
		go func() {
			var err error
			for sent, got := make([]byte, 20000), make([]byte, 20000); c.T.Context().Err() == nil; {
				if err == nil {
					rand.Read(sent)
					conn.SetDeadline(time.Now().Add(harness.MigrationLimit))
					conn.Write(sent)
					if _, err = io.ReadFull(conn, got); err == nil && !bytes.Equal(sent, got) {
						err = fmt.Errorf("%s got other data", node)
					}
				}
				select {
				case round <- err:
				case <-time.After(10 * time.Millisecond):
				}
			}
		}()
	}
	return func() {
		c.T.Helper()
		for _, round := range rounds {
			<-round // it may have begun earlier
			if err := <-round; err != nil {
				c.T.Fatal(err)
			}
		}
	}
}

func (c lanLab) stop(job string) { c.Sh("n1", "UNUM kill "+job+"; UNUM wait "+job) }

func TestJobAddresses(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Migration)
	t.Parallel()
	c := upLAN(t)
	addr := c.host(220)
	job := c.serve("n1", "--on n2 --net="+addr)
	alive := c.talk(addr, harness.ThreeNodes...)
	if out := c.Must("n3", "UNUM ps"); !strings.Contains(out, " "+addr+" ") {
		t.Errorf("ps shows no address:\n%s", out)
	}

	// A user gets the pool's other address, which is free again at once. No later job gets the namespace.
	const user = "setpriv --reuid 65534 --regid 65534 --clear-groups "
	got := c.Must("n1", "cd /unum; for i in 1 2; do "+user+"UNUM run --on n2 --net bash -ec ': </dev/tcp/"+addr+"/7000; echo $UNUM_ADDRESS'; done")
	if got != strings.Repeat(c.host(221)+"\n", 2) {
		t.Errorf("the pool gave %q", got)
	}
	c.Must("n2", `cd /; for i in $(seq 8); do [ "$(UNUM run --on n2 readlink /proc/self/ns/net)" = "$(readlink /proc/self/ns/net)" ] || exit; done`)

	c.Must("n3", "ip addr add "+c.host(221)+"/32 dev eth0 && mkdir /unum/s && UNUM share add one /unum/s --webdav --address "+c.host(241))
	for script, want := range map[string]string{
		user + "UNUM run --net=" + c.host(230) + " true":            "only an administrator",
		"UNUM run --net=" + addr + " true":                          "job " + job + " uses it",
		"UNUM run --net=" + c.LabNodes()[2].Addr.String() + " true": "node n3 uses it",
		"UNUM run --net=" + c.host(241) + " true":                   "share one uses it",
		"UNUM run --on n1 --net=" + c.host(221) + " true":           "hardware address",
		"UNUM run --net=" + c.host(255) + " true":                   "broadcast",
		"UNUM run --net true":                                       "are in use",
		"UNUM run --net=192.0.2.1 true":                             "no Ethernet interface",
		"UNUM run --net=web true":                                   "not an IPv4",
		"UNUM run --net " + addr + " true":                          "want --net=IP",
		"UNUM run --net --checkpoint-every 1h true":                 "cannot have checkpoints",
		"UNUM checkpoint " + job:                                    "its own network",
		"UNUM record put settings/net-pool 9-1":                     "nor a range",
		"UNUM share add two /unum/s --webdav --address " + addr:     "job " + job + " uses it",
	} {
		c.refuses(script, want)
	}

	for i := range harness.Hops(2, 30) {
		c.Migrate(job, []string{"n3", "n2"}[i%2], "--method", []string{"straight", "lazy", "precopy"}[i%3])
		alive()
	}
	c.interruptMove(job, moveCase{step: "dumped", MigrationFault: harness.MigrationFault{What: "daemon", Node: "n2"}, method: "straight"})
	alive()
	c.talk(addr, harness.ThreeNodes...)()

	c.stop(job)
	for _, n := range harness.ThreeNodes {
		harness.Until(t, n+" has no links of jobs", harness.MigrationLimit, func() bool { return !strings.Contains(c.Must(n, "ip link"), "unum") })
	}
	c.Must("n1", "cd / && UNUM run --net="+addr+" true")
}

// interruptMove injects a fault into a move from n2 to n3.
func (c lanLab) interruptMove(job string, k moveCase) {
	said, release := c.HoldMigration(holderOf(k.step), k.step, k.method, job, "n3")
	mend := c.Inject(k.MigrationFault, false)
	release()
	c.T.Log(<-said)
	mend()
}

// TestAddressSurvivesFailedMoves has each fault that may not cost the job happen at each step.
func TestAddressSurvivesFailedMoves(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Migration)
	t.Parallel()
	lab := upLAN(t)
	for _, step := range testenv.Sample(t, 1, moveSteps) {
		for _, f := range moveFaults {
			if k := (moveCase{step[0], f, "straight"}); !k.mayCost() && f.What != "memory" {
				t.Run(k.String(), func(t *testing.T) {
					c := lanLab{lab.In(t)}
					job := c.serve("n1", "--on n2 --net="+c.host(220))
					defer c.stop(job)
					alive := c.talk(c.host(220), "n1")
					c.interruptMove(job, k)
					alive()
					c.talk(c.host(220), harness.ThreeNodes...)()
				})
			}
		}
	}
}

// TestAddressHasOneHolder asks by ARP from n1 and by TCP from the failing node, which a partition does not separate
// from its own job.
func TestAddressHasOneHolder(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Migration)
	t.Parallel()
	c := upLAN(t)
	addr := c.host(220)

	// A job that is only presumed lost keeps its address until its node says otherwise.
	job := c.serve("n2", "--patience 0 --on n2 --net="+addr)
	alive := c.talk(addr, "n2")
	c.Lab("cut", "n2")
	harness.Until(t, "the job counts as lost", harness.MigrationLimit, func() bool { out, _ := c.Sh("n1", "UNUM ps --all 2>/dev/null"); return strings.Contains(out, " lost") })
	c.refuses("UNUM run --on n3 --net="+addr+" true", "job "+job+" may still use it")
	alive()
	c.Lab("kill", "n2")
	c.Lab("heal")
	c.Lab("start", "n2")
	c.AwaitHealthy(t, "after the power loss", harness.ThreeNodes...)

	for round := range testenv.Pick(3, 3, 30) {
		fault := [][]string{{"cut"}, {"pause", "--daemon"}, {"pause"}}[round%3]
		t.Run(fmt.Sprint(round, strings.Join(fault, "")), func(t *testing.T) { lanLab{c.In(t)}.failOver(addr, fault) })
	}
}

func (c lanLab) failOver(addr string, fault []string) {
	job := c.serve("n1", "--restart --not-on n1 --net="+addr)
	defer c.stop(job)
	c.talk(addr, "n1")()
	node := "n3"
	if strings.Contains(c.Must("n2", "ip link"), "unuml") {
		node = "n2"
	}
	old := c.holderOf(addr)
	c.Lab(fault[0], append(fault[1:], node)...)
	var next string
	harness.Until(c.T, "another node has the address", harness.MigrationLimit, func() bool { next = c.holderOf(addr); return next != "" && next != old })
	var asking sync.WaitGroup
	asking.Go(func() {
		c.inNetworkOf(node, func() error {
			if conn, err := net.DialTimeout("tcp", addr+":7000", time.Second); err == nil {
				if conn.Close(); fault[0] == "cut" || len(fault) == 1 { // otherwise the old job may be gone, with its route
					c.T.Errorf("the job on %s still has the address", node)
				}
			}
			return nil
		})
	})
	for range 20 {
		if now := c.holderOf(addr); now == old {
			c.T.Errorf("%s answers after %s has", old, next)
		}
	}
	asking.Wait()
	if c.talk(addr, "n1")(); fault[0] == "cut" {
		c.Lab("heal")
	} else {
		c.Lab("resume", node)
	}
	c.AwaitHealthy(c.T, "after the fault", harness.ThreeNodes...)
	c.talk(addr, harness.ThreeNodes...)()
}

// holderOf returns the hardware address that answers n1 first, or "".
func (c lanLab) holderOf(addr string) string {
	var mac net.HardwareAddr
	if err := c.inNetworkOf("n1", func() error {
		ifi, err := net.InterfaceByName("eth0")
		if err != nil {
			return err
		}
		arp, err := ifaddr.OpenARP(ifi)
		if err != nil {
			return err
		}
		defer arp.Close()
		mac, err = arp.Probe(context.Background(), netip.MustParseAddr(addr))
		return err
	}); err != nil {
		c.T.Fatal(err)
	}
	return mac.String()
}
