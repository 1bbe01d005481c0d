package outage

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
)

const (
	// watchEvery is the resolution of the measured times.
	watchEvery = 200 * time.Millisecond
	// stallAfter is the gap between two looks that shows that this node itself was not running.
	stallAfter = 2 * time.Second
	// probeLimit bounds one question to a suspect node.
	probeLimit = time.Second
	// probeRarely is the longest pause between two of them. It grows with the absence.
	probeRarely = 5 * time.Second
	// fewSuspects is how many nodes may be probed at every look. Each further suspect adds a look to the pause, because
	// a node probes all others after a loss of the majority, and that must not keep the cluster from recovering.
	fewSuspects = 8
)

// Cluster is what a Watcher observes. Only Probe blocks for longer than half a second.
type Cluster interface {
	// Nodes returns the members that run jobs, and whether each looks well without being asked.
	Nodes() map[ids.Node]bool
	// Majority reports whether this node is in contact with a majority of the voters.
	Majority() bool
	// Probe fails unless the node answers that it has a session with the shared file system. Where this node cannot
	// become the leader, it may report gossip's opinion instead.
	Probe(context.Context, ids.Node) error
	// Planned reports whether the node has recently said that its daemon restarts.
	Planned(ids.Node) bool
	Patience() time.Duration
}

// Watcher measures how long nodes have been unresponsive.
type Watcher struct {
	cluster Cluster

	mu    sync.Mutex
	nodes map[ids.Node]*watched
}

type watched struct {
	absence
	probing bool
	probed  time.Time
	well    bool // at the last look
}

// NewWatcher creates the Watcher.
func NewWatcher(c Cluster) *Watcher { return &Watcher{cluster: c, nodes: map[ids.Node]*watched{}} }

// Run watches until ctx ends.
func (w *Watcher) Run(ctx context.Context) {
	var probes sync.WaitGroup
	defer probes.Wait()
	for last := time.Now(); clock.Sleep(ctx, watchEvery); {
		gap := time.Since(last)
		last = last.Add(gap)
		for _, n := range w.look(gap) {
			probes.Go(func() { w.probe(ctx, n) })
		}
	}
}

// look counts the time since the previous look, and returns the nodes to probe.
func (w *Watcher) look(gap time.Duration) (ask []ids.Node) {
	well, listening := w.cluster.Nodes(), gap < stallAfter && w.cluster.Majority()
	w.mu.Lock()
	defer w.mu.Unlock()
	maps.DeleteFunc(w.nodes, func(id ids.Node, _ *watched) bool { _, member := well[id]; return !member })
	suspects := 0
	for _, n := range w.nodes {
		if n.suspect {
			suspects++
		}
	}
	for _, id := range slices.Sorted(maps.Keys(well)) {
		if w.nodes[id] == nil {
			w.nodes[id] = &watched{}
		}
		n := w.nodes[id]
		if !listening {
			n.interrupt()
			continue
		}
		n.pass(gap, well[id])
		pause := time.Duration(suspects-fewSuspects) * watchEvery
		if !well[id] {
			pause = max(pause, n.lasted/20)
		} else if !n.well { // it may just have returned
			n.probed = time.Time{}
		}
		if n.well = well[id]; n.suspect && !n.probing && time.Since(n.probed) >= min(pause, probeRarely) {
			n.probing, ask = true, append(ask, id)
		}
	}
	return ask
}

func (w *Watcher) probe(ctx context.Context, id ids.Node) {
	ctx, cancel := context.WithTimeout(ctx, probeLimit)
	defer cancel()
	err := w.cluster.Probe(ctx, id)
	w.mu.Lock()
	defer w.mu.Unlock()
	n := w.nodes[id]
	if n == nil {
		return
	}
	if n.probing, n.probed = false, time.Now(); err == nil {
		n.answer()
	} else if errors.Is(err, syscall.ECONNREFUSED) {
		n.restarting = true
	}
}

// Suspects returns the nodes that are unresponsive, or have yet to report back.
func (w *Watcher) Suspects() map[ids.Node]Status {
	all, patience := map[ids.Node]Status{}, w.cluster.Patience()
	w.mu.Lock()
	defer w.mu.Unlock()
	for id, n := range w.nodes {
		if s, suspect := n.status(patience); suspect {
			if w.cluster.Planned(id) {
				s.For = 0
			}
			all[id] = s
		}
	}
	return all
}
