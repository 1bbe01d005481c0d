package observer

import (
	"cmp"
	"context"
	"sort"
	"sync"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/events"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/service/servicestate"
)

// keptInterruptions bounds the interruptions that a node remembers. The oldest are dropped.
const keptInterruptions = 10_000

// Interruptions holds the latest interruptions that the local replica has applied. Followers keep them too, because
// the leader may die before it has reported them. The zero value is ready.
type Interruptions struct {
	mu   sync.Mutex
	list []state.Interruption // by revision
}

// Add is the state machine's hook.
func (in *Interruptions) Add(x state.Interruption) {
	in.mu.Lock()
	defer in.mu.Unlock()
	in.list = append(in.list[max(len(in.list)+1-keptInterruptions, 0):], x)
}

func (in *Interruptions) after(revision uint64) []state.Interruption {
	in.mu.Lock()
	defer in.mu.Unlock()
	return in.list[sort.Search(len(in.list), func(i int) bool { return in.list[i].Revision > revision }):]
}

// restarts reports the jobs that were given up.
func (o *Observer) restarts(_ context.Context, memo events.Memo) (events.Batch, events.Memo) {
	list := o.cfg.Interruptions.after(memo.Revision)
	if len(list) == 0 {
		return nil, memo
	}
	var b events.Batch
	services, failovers := o.servicesByJob(), 0
	for _, x := range list[:min(len(list), events.MaxJobs)] {
		e := events.Event{Kind: events.JobLost, Time: x.Time, Node: x.Node, Jobs: []ids.Job{x.Job}, Subject: services[x.Job], Text: cmp.Or(x.Why, "its node was lost")}
		if x.Restarts && e.Subject != "" {
			e.Kind = events.Failover
			failovers++
		} else if x.Restarts {
			e.Kind = events.JobRestarted
		}
		b.Add(e)
		if memo.Revision = x.Revision; failovers == events.MaxDistinct { // the rest follows, so that each service is named
			break
		}
	}
	return b, memo
}

func (o *Observer) servicesByJob() map[ids.Job]string {
	names := map[ids.Job]string{}
	all, _ := new(servicestate.Reader).Read(o.cfg.State.View()) // without them, a replica is reported as a job
	for _, s := range all {
		for _, r := range s.Replicas {
			names[r.Job] = s.Subject()
		}
	}
	return names
}
