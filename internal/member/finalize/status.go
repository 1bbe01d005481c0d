package finalize

import (
	"context"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/clusterversion"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/member/members"
	"github.com/unum-os/unum/internal/sched/power"
)

// Status says how far an upgrade is.
type Status struct {
	Version    clusterversion.Version // the cluster's
	Finalizing bool                   // finalization has begun, and the version has not risen yet
	Blockers   []Blocker              // the nodes for which Finalize would refuse, or for which finalization waits
}

// A Blocker is a server node or witness that holds the version back.
type Blocker struct {
	Node   ids.Node
	Name   string // for messages
	Reason string // a predicate, as in "does not answer"
}

func (b Blocker) String() string { return b.Name + " " + b.Reason }

const (
	// reasonConverting is the only reason that normally passes by itself.
	reasonConverting = "has not converted its data directory yet"

	remedyBlockers = "start the absent nodes and upgrade the old ones, or remove them with unum remove"
	remedyWaiting  = remedyBlockers + "; finalization then completes by itself. If a node does not convert its directory, its log says why"
)

// unfit lists the blockers that are old or absent.
func (s Status) unfit() []Blocker {
	return slices.DeleteFunc(slices.Clone(s.Blockers), func(b Blocker) bool { return b.Reason == reasonConverting })
}

// progress describes a finalization that has begun.
func (s Status) progress() string {
	text := "finalization has begun, and the cluster still has version " + s.Version.String()
	if len(s.Blockers) > 0 {
		text += ": " + describe(s.Blockers)
	}
	return text
}

func describe(blockers []Blocker) string {
	var parts []string
	for _, b := range blockers {
		parts = append(parts, b.String())
	}
	return strings.Join(parts, "; ")
}

// Status asks the server nodes and witnesses, unless the cluster has the newest version. A client node asks nobody.
func (f *Finalizer) Status(ctx context.Context) Status {
	if f.cfg.Role == state.RoleClient || f.cfg.Catalog.Version() >= clusterversion.Newest {
		return f.statusFrom(nil)
	}
	return f.statusFrom(f.ask(ctx, f.undeclared()))
}

// nextVersion returns the version that the cluster is to reach next.
func (f *Finalizer) nextVersion() clusterversion.Version {
	if f.cfg.Catalog.Version() < clusterversion.Oldest {
		return clusterversion.Oldest
	}
	return clusterversion.Newest
}

// undeclared lists the witnesses, and the server nodes that have not declared the next version.
func (f *Finalizer) undeclared() []state.Member {
	next := f.nextVersion()
	return slices.DeleteFunc(f.cfg.Catalog.Members(), func(m state.Member) bool {
		return m.Role == state.RoleClient || clusterversion.Version(m.Rules) >= next
	})
}

// statusFrom leaves out the nodes that were not asked.
func (f *Finalizer) statusFrom(asked map[ids.Node]answer) Status {
	s := Status{Version: f.cfg.Catalog.Version()}
	if s.Version >= clusterversion.Newest {
		return s
	}
	next := f.nextVersion()
	s.Finalizing = f.cfg.Catalog.TargetVersion() >= clusterversion.Newest
	for _, m := range f.undeclared() {
		a, wasAsked := asked[m.ID]
		b := Blocker{Node: m.ID, Name: f.cfg.Catalog.Name(m.ID)}
		switch {
		case !wasAsked:
			continue
		case !a.given && f.cfg.Catalog.Resting(m.ID):
			b.Reason = "is asleep"
		case !a.given:
			b.Reason = "does not answer"
		case a.newest < next:
			b.Reason = "runs release " + a.newest.String()
		case s.Finalizing && a.oldest < next:
			b.Reason = reasonConverting
		default:
			continue
		}
		s.Blockers = append(s.Blockers, b)
	}
	return s
}

// answer is what a node has reported of its versions.
type answer struct {
	at             time.Time
	given          bool
	newest, oldest clusterversion.Version
}

// answerOf takes nil for a node that did not answer.
func answerOf(r *members.Report) answer {
	if r == nil {
		return answer{at: time.Now()}
	}
	return answer{at: time.Now(), given: true, newest: r.Newest, oldest: r.Oldest}
}

// ask returns an answer for each of the nodes.
func (f *Finalizer) ask(ctx context.Context, nodes []state.Member) map[ids.Node]answer {
	ctx, cancel := context.WithTimeout(ctx, members.CallLimit)
	defer cancel()
	reports := make([]*members.Report, len(nodes))
	var asking sync.WaitGroup
	for i, m := range nodes {
		if f.cfg.Catalog.Power(m.ID).Phase == power.Asleep {
			continue
		}
		asking.Go(func() {
			var r members.Report
			if _, err := f.cfg.RPC.Call(ctx, m.ID, members.MethodReport, nil, nil, &r); err == nil {
				reports[i] = &r
			}
		})
	}
	asking.Wait()
	asked := map[ids.Node]answer{}
	for i, m := range nodes {
		asked[m.ID] = answerOf(reports[i])
	}
	return asked
}
