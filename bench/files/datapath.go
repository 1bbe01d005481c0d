package main

import (
	"errors"
	"fmt"
	"path/filepath"
	"strings"
	"time"
)

// clusterGroups are the workloads of databases and disk images. They run fio, and report counters beside the times.
var clusterGroups = map[string]func(*cluster){
	"image":    (*cluster).image,
	"writers":  (*cluster).writers,
	"follower": (*cluster).followerWrites,
	"stream":   (*cluster).stream,
	"beside":   (*cluster).syncBesideWriter,
	"link":     (*cluster).limitedLink,
	"extents":  (*cluster).manyExtents,
	"rounds":   (*cluster).roundTrips,
}

const (
	briefly = " --time_based --runtime=4"

	// The image bypasses the reader's page cache, and exceeds the caches of all daemons.
	imageSize       = " --size=1G --direct=1"
	randomReads     = "--rw=randread --bs=4k --norandommap" + imageSize
	randomWrites    = "--rw=randwrite --bs=4k --norandommap --fsync=16 --end_fsync=1" + imageSize
	largeWrite      = "--rw=write --bs=1M --end_fsync=1"
	syncedSmall     = "--rw=write --bs=4k --size=64M --fsync=1"
	limitedLinkBits = 500e6 // the lowest rate at which the lab's relays need little CPU time
)

func (c *cluster) remove(n node, name string) {
	c.on(n, "find", c.dir, "-name", name+".*", "-delete")
}

// image reads and overwrites a disk image at random, when it is new and after it has aged.
func (c *cluster) image() {
	n := c.nodes[0]
	c.fio(n, "image", largeWrite+imageSize)
	c.randomAccess("")

	// The limits on time keep slow sides from taking hours.
	aged := c.fio(n, "image", randomWrites+" --io_size=1536M --runtime=150")
	c.report("age", aged.bytes/(1<<30))
	c.awaitIdle()
	before := c.count(c.nodes...)
	r := c.fio(n, "image", randomWrites+" --io_size=512M --runtime=50")
	c.awaitIdle()
	copies := len(c.nodes)
	if c.side == "ext4" {
		copies = 1
	}
	c.report("aged-write-disk", c.count(c.nodes...).since(before).disk/r.bytes/float64(copies))

	r = c.fio(n, "image", "--rw=read --bs=1M --runtime=20"+imageSize)
	c.report("aged-scan", r.each())
	c.reportCounter("aged-scan-bytes", r.work.read/r.bytes)
	c.randomAccess("aged-")
	c.remove(n, "image")
}

// reportCounter reports a counter of the daemons, unless the side has none.
func (c *cluster) reportCounter(workload string, value float64) {
	if daemons[c.side] != "" {
		c.report(workload, value)
	}
}

func (c *cluster) randomAccess(prefix string) {
	const repeats = 3
	c.awaitIdle()
	for range repeats {
		r := c.fio(c.nodes[0], "image", randomReads+briefly)
		c.report(prefix+"random-read", r.each())
		c.reportCounter(prefix+"random-read-bytes", r.work.read/r.operations)
	}
	for range repeats {
		r := c.fio(c.nodes[0], "image", randomWrites+briefly)
		c.report(prefix+"random-write", r.each())
		c.reportCounter(prefix+"random-write-cpu", r.work.cpu/r.operations)
	}
}

// writers has many programs append to their own files, and sync each write.
func (c *cluster) writers() {
	n := c.nodes[0]
	c.awaitIdle()
	c.report("writers", c.fio(n, "writers", syncedSmall+briefly+" --numjobs=16").each())
	c.remove(n, "writers")
	if daemons[c.side] != "unum" {
		return
	}
	commits := func() (sum float64) {
		for _, n := range c.nodes {
			sum += c.number(c.metrics(n), `unum_group_proposals_total\{outcome="applied"\}`)
		}
		return sum
	}
	before := commits()
	r := c.fio(n, "writers", syncedSmall+briefly+" --numjobs=32")
	c.report("writers-commits", (commits()-before)/r.operations)
	c.remove(n, "writers")
}

// followerWrites syncs on a node that does not lead the volume, too briefly for the leader to move there.
func (c *cluster) followerWrites() {
	n := c.follower()
	c.awaitIdle()
	r := c.fio(n, "follower", fmt.Sprintf("%s --number_ios=%d", syncedSmall, syncedWrites))
	if len(c.nodes) > 1 && c.leads(n) {
		c.check(errors.New("the writer has become the leader"))
	}
	c.report("follower", r.each())
	c.remove(n, "follower")
}

// stream counts the costs of a large write.
func (c *cluster) stream() {
	n := c.nodes[0]
	c.awaitIdle()
	own, all := c.count(n), c.count(c.nodes...)
	r := c.fio(n, "stream", largeWrite+" --size=512M")
	c.awaitIdle() // the last copies may follow the reply
	c.reportCounter("stream-sent", c.count(n).since(own).sent/r.bytes)
	c.reportCounter("stream-cpu", c.count(c.nodes...).since(all).cpu/r.operations)
	c.remove(n, "stream")
}

// syncBesideWriter syncs small writes while another program of the node writes without syncing.
func (c *cluster) syncBesideWriter() {
	n := c.nodes[0]
	c.awaitIdle()
	large := c.labCommand("exec", append([]string{n.Name, "--"}, c.fioCommand("large", "--rw=write --bs=1M --size=512M --time_based --runtime=9")...)...)
	if c.check(large.Start()); c.err != nil {
		return
	}
	// Unum limits the backlog of large writers only once somebody syncs, so the first sync is counted apart.
	before := c.metrics(n)
	c.fio(n, "small", syncedSmall+" --startdelay=2 --number_ios=2")
	between := c.metrics(n)
	r := c.fio(n, "small", syncedSmall+briefly+" --thinktime=20ms")
	c.check(large.Wait())
	c.report("beside", r.medianSync)
	c.report("beside-worst", r.worstSync)
	if c.side == "unum" {
		const waited = "unum_fsync_others_bytes"
		c.report("beside-first-bytes", largestSince(before, between, waited))
		c.report("beside-bytes", largestSince(between, c.metrics(n), waited))
	}
	c.remove(n, "large")
	c.remove(n, "small")
}

// shapeLinks sets the delay or the rate of every node's link, and returns the function that removes all limits.
func (c *cluster) shapeLinks(verb, value string) (undo func()) {
	var names []string
	for _, n := range c.nodes {
		names = append(names, n.Name)
	}
	c.runLab(verb, strings.Join(names, ","), value)
	return func() { c.runLab("heal") }
}

// limitedLink writes a large file over links that are slower than the processors.
func (c *cluster) limitedLink() {
	n := c.nodes[0]
	c.awaitIdle()
	defer c.shapeLinks("rate", fmt.Sprintf("%.0fbit", limitedLinkBits))()
	r := c.fio(n, "link", largeWrite+" --size=512M")
	c.report("link", r.each())
	c.remove(n, "link")
}

// manyExtents compares the overwrites of two files that consist of a thousand and of a million separate pages.
// Smaller pieces would flatter the small file, whose data would then never move from the metadata to blocks.
func (c *cluster) manyExtents() {
	const piece, overwrites = 4096, 50_000
	n := c.nodes[0]
	overwrite := func(name string, extents int) (cpu float64) {
		size := fmt.Sprintf(" --bs=%d --size=%d --end_fsync=1", piece, 2*piece*extents)
		c.fio(n, name, fmt.Sprintf("--rw=write:%d --number_ios=%d", piece, extents)+size)
		c.on(n, "truncate", "--size", fmt.Sprint(2*piece*extents), filepath.Join(c.dir, name+".0.0"))
		c.awaitIdle()
		r := c.fio(n, name, fmt.Sprintf("--rw=randwrite --blockalign=%d --norandommap --fsync=16 --io_size=%d", 2*piece, piece*overwrites)+size)
		return r.work.cpu / r.operations
	}
	few := overwrite("thousand", 1000)
	c.report("extents-cpu", overwrite("million", 1_000_000)/few)

	reader := c.follower()
	c.awaitIdle()
	before := c.count(reader)
	c.on(reader, "dd", "if="+filepath.Join(c.dir, "million.0.0"), "of=/dev/null", "bs=4k", "skip=100000", "count=1", "status=none")
	c.report("extents-fetched", c.count(reader).since(before).received)
	c.remove(n, "thousand")
	c.remove(n, "million")
}

// roundTrips makes a follower the volume's main writer, and then times its synced writes over links whose delay
// dwarfs all other costs.
func (c *cluster) roundTrips() {
	const (
		delay  = 25 * time.Millisecond // a round trip crosses two links twice
		synced = "--rw=write --bs=40k --size=64M --fsync=1"
	)
	n := c.follower()
	for began := time.Now(); c.err == nil && !c.leads(n) && time.Since(began) < time.Minute; {
		c.fio(n, "rounds", synced+briefly+" --thinktime=5ms")
	}
	defer c.shapeLinks("delay", delay.String())()
	c.report("rounds", c.fio(n, "rounds", synced+briefly).medianSync/(4*delay).Seconds())
	c.remove(n, "rounds")
}
