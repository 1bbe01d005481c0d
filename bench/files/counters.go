package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// cluster measures one file system of a lab from the host, where the counters of all nodes are visible.
type cluster struct {
	bench
	unum, lab string // the binary that made the lab, and the lab's name
	nodes     []node
}

// node is a machine of the lab.
type node struct {
	Name string `json:"name"`
	Init int    `json:"pid"` // on the host
}

// daemons has the prefix of the process names of each side. The kernel counts their work alike for all sides.
var daemons = map[string]string{"moosefs": "mfs", "gluster": "gluster", "release": "unum", "unum": "unum", "single": "unum"}

func openCluster(unum, lab, side, dir string) *cluster {
	c := &cluster{bench: bench{side: side, dir: dir}, unum: unum, lab: lab}
	status := struct{ Nodes *[]node }{&c.nodes}
	c.check(json.Unmarshal(c.runLab("status", "--json"), &status))
	if len(c.nodes) == 0 {
		c.check(errors.New("the lab has no nodes"))
		c.nodes = []node{{}}
	}
	c.on(c.nodes[0], "mkdir", "-p", dir)
	return c
}

// check keeps the first error.
func (c *cluster) check(err error) {
	if c.err == nil {
		c.err = err
	}
}

func (c *cluster) labCommand(verb string, args ...string) *exec.Cmd {
	cmd := exec.Command(c.unum, append([]string{"lab", verb, "--name", c.lab}, args...)...)
	cmd.Stderr = os.Stderr
	return cmd
}

// runLab runs a subcommand of `unum lab`, and returns its output.
func (c *cluster) runLab(verb string, args ...string) []byte {
	if c.err != nil {
		return nil
	}
	out, err := c.labCommand(verb, args...).Output()
	if err != nil {
		c.err = fmt.Errorf("lab %s %s: %w: %s", verb, strings.Join(args, " "), err, out)
	}
	return out
}

// on runs a command in a node, and returns its output.
func (c *cluster) on(n node, command ...string) []byte {
	return c.runLab("exec", append([]string{n.Name, "--"}, command...)...)
}

// counters is the work of a side's daemons. The disks and the network also count the lab's other sides, which are idle.
type counters struct {
	read     float64 // bytes that the daemons have read, from files, the network and the kernel
	cpu      float64 // seconds
	disk     float64 // bytes written to the nodes' disks
	sent     float64 // bytes of frames
	received float64
}

func (a counters) since(b counters) counters {
	return counters{a.read - b.read, a.cpu - b.cpu, a.disk - b.disk, a.sent - b.sent, a.received - b.received}
}

// count adds up the counters of some nodes.
func (c *cluster) count(nodes ...node) (sum counters) {
	const ticksPerSecond, sector = 100, 512
	for _, n := range nodes {
		processes, _ := filepath.Glob(fmt.Sprintf("/proc/%d/root/proc/[0-9]*", n.Init)) // the pattern is valid
		for _, p := range processes {
			if filepath.Base(p) == "1" { // the lab's init is named like a daemon, and inherits the counters of fio when that ends
				continue
			}
			stat, err1 := os.ReadFile(p + "/stat")
			reads, err2 := os.ReadFile(p + "/io")
			if prefix := daemons[c.side]; err1 != nil || err2 != nil || prefix == "" || !strings.Contains(string(stat), " ("+prefix) {
				continue // another program, or one that has ended
			}
			times := numbers(string(stat[strings.LastIndexByte(string(stat), ')')+1:]))
			sum.cpu += (times[11] + times[12]) / ticksPerSecond
			sum.read += c.number(reads, "rchar:")
		}
		var disk unix.Stat_t
		c.check(unix.Stat(n.disk(), &disk))
		sum.disk += c.column(fmt.Sprintf("/sys/dev/block/%d:%d/stat", unix.Major(disk.Dev), unix.Minor(disk.Dev)), "", 6) * sector
		sum.received += c.column(fmt.Sprintf("/proc/%d/net/dev", n.Init), "eth0:", 0)
		sum.sent += c.column(fmt.Sprintf("/proc/%d/net/dev", n.Init), "eth0:", 8)
	}
	return sum
}

func (n node) disk() string { return fmt.Sprintf("/proc/%d/root/var/lib/unum", n.Init) }

// numbers parses the words of a text. A word that is no number counts as 0.
func numbers(text string) (all []float64) {
	for word := range strings.FieldsSeq(text) {
		n, _ := strconv.ParseFloat(word, 64)
		all = append(all, n)
	}
	return all
}

// column returns the number at an index after a label in a file.
func (c *cluster) column(path, label string, index int) float64 {
	text, err := os.ReadFile(path)
	_, after, _ := strings.Cut(string(text), label)
	if all := numbers(after); index < len(all) {
		return all[index]
	}
	c.check(errors.Join(err, fmt.Errorf("%s has no column %d", path, index)))
	return 0
}

// awaitIdle waits until the background work of all nodes has ended, so that each measurement pays for its own.
func (c *cluster) awaitIdle() {
	const period, limit, idleBytes = 3 * time.Second, 5 * time.Minute, 1 << 20
	for began := time.Now(); c.err == nil; {
		before := c.count(c.nodes...)
		time.Sleep(period)
		for _, n := range c.nodes {
			c.check(with(n.disk(), unix.O_RDONLY, unix.Syncfs))
		}
		if c.count(c.nodes...).since(before).disk < idleBytes {
			return
		}
		if time.Since(began) > limit {
			c.check(fmt.Errorf("the disks are still busy after %v", limit))
		}
	}
}

// metrics returns the metrics page of a node's Unum daemon.
func (c *cluster) metrics(n node) []byte {
	client := http.Client{Transport: &http.Transport{DisableKeepAlives: true, DialContext: n.dial}}
	r, err := client.Get(metricsURL)
	if err != nil {
		c.check(err)
		return nil
	}
	defer r.Body.Close()
	text, err := io.ReadAll(r.Body)
	c.check(err)
	return text
}

// dial connects from inside the node's network.
func (n node) dial(_ context.Context, network, address string) (conn net.Conn, err error) {
	done := make(chan struct{})
	go func() {
		defer close(done)
		runtime.LockOSThread() // the thread ends with the goroutine, so nothing else runs in the node's network
		err = with(fmt.Sprintf("/proc/%d/ns/net", n.Init), unix.O_RDONLY, func(fd int) error { return unix.Setns(fd, unix.CLONE_NEWNET) })
		if err == nil {
			conn, err = net.Dial(network, address)
		}
	}()
	<-done
	return conn, err
}

// leads reports whether a node leads Unum's only volume.
func (c *cluster) leads(n node) bool { return c.number(c.metrics(n), "unum_vice_leading") > 0 }

// follower returns a node that neither leads Unum's volume nor runs the master of MooseFS.
func (c *cluster) follower() node {
	last := c.nodes[len(c.nodes)-1]
	if len(c.nodes) > 2 && c.leads(last) {
		return c.nodes[1]
	}
	return last
}
