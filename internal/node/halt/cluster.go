package halt

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/sched/power"
)

// askLimit bounds one request of the coordinator.
const askLimit = 5 * time.Second

var announcements = map[step]string{
	stopJobs:     "stopping jobs",
	stopReplicas: "stopping services and virtual machines",
	flush:        "flushing writes",
	exit:         "stopping the daemons",
}

// StopCluster stops every node except the clients, and returns a line for each that did not stop cleanly.
// This daemon stays to deliver the result, and exits after silenceLimit at the latest.
func (h *Halter) StopCluster(say func(string)) (problems []string) {
	var nodes []ids.Node
	for _, m := range h.cfg.Catalog.Members() {
		switch {
		case m.Role == state.RoleClient:
		case h.cfg.Alive(m.ID):
			nodes = append(nodes, m.ID)
		case h.cfg.Catalog.Power(m.ID).Phase == power.Asleep: // it has no jobs, and has flushed
			say(h.cfg.Catalog.Name(m.ID) + " stays asleep")
		default:
			problems = append(problems, h.cfg.Catalog.Name(m.ID)+" was not stopped: it is off or unreachable")
		}
	}
	for s := refuse; s <= exit; s++ {
		if text := announcements[s]; text != "" {
			say(text)
		}
		if s == exit {
			nodes = slices.DeleteFunc(nodes, func(n ids.Node) bool { return n == h.cfg.Self })
		}
		var remaining []ids.Node
		for i, o := range h.everywhere(nodes, s) {
			name := h.cfg.Catalog.Name(nodes[i])
			switch {
			case o.err != nil:
				problems = append(problems, fmt.Sprintf("%s may still be running: %s", name, errs.Line(o.err)))
				continue
			case o.Failure != "":
				problems = append(problems, name+": "+o.Failure)
			}
			remaining = append(remaining, nodes[i])
		}
		nodes = remaining
	}
	return problems
}

type outcome struct {
	progress
	err error
}

// everywhere returns when each node has finished a step or stopped answering.
func (h *Halter) everywhere(nodes []ids.Node, s step) []outcome {
	outcomes := make([]outcome, len(nodes))
	var finished atomic.Int64
	var wg sync.WaitGroup
	for i, n := range nodes {
		wg.Go(func() {
			outcomes[i] = h.await(n, s)
			// A node that heard nothing while the others work would exit, and take its vote along.
			for finished.Add(1); s != exit && outcomes[i].err == nil && finished.Load() < int64(len(nodes)); time.Sleep(pollEvery) {
				h.ask(n, s)
			}
		})
	}
	wg.Wait()
	return outcomes
}

func (h *Halter) await(n ids.Node, s step) outcome {
	for heard := time.Now(); ; time.Sleep(pollEvery) {
		o := h.ask(n, s)
		if o.err == nil {
			heard = time.Now()
		}
		if o.Done || time.Since(heard) > silenceLimit {
			return o
		}
	}
}

func (h *Halter) ask(n ids.Node, s step) (o outcome) {
	ctx, cancel := context.WithTimeout(context.Background(), askLimit)
	defer cancel()
	_, o.err = h.cfg.RPC.Call(ctx, n, methodStep, s, nil, &o.progress)
	return o
}
