package multiraft

import (
	"slices"
	"time"

	"go.etcd.io/raft/v3"
	pb "go.etcd.io/raft/v3/raftpb"

	"github.com/unum-os/unum/internal/base/ids"
)

// A program that syncs in a loop commits one entry at a time, so nothing shares a message or a sync. During
// such a burst the worker postpones, and thereby batches, the work that no commit waits for. To Raft this is
// only a slower network and a slower applier.

const (
	// burstCommits is how many commits within one tick make a burst.
	burstCommits = 16
	// postponeFor is how long work is postponed at a time. A commit loses up to twice that when the fastest follower fails.
	postponeFor = 10 * time.Millisecond
	// postponeTimes is how often in a row work is postponed while the burst continues.
	postponeTimes = 6
	// postponeBytes is how many bytes of entries are worth sending or applying at once.
	postponeBytes = 128 << 10
)

// commitRate counts a group's commits in the current tick and the one before.
type commitRate struct{ current, previous int }

func (r *commitRate) tick() { *r = commitRate{previous: r.current} }

// inBurst reports whether work for the group may be postponed. That for the cluster state never is, because
// other nodes act on what their replicas apply.
func (g *Group) inBurst() bool {
	return g.id != ids.RecordGroup && max(g.rate.current, g.rate.previous) >= burstCommits && len(g.conf.VotersOutgoing) == 0
}

// mayPostponeMessage reports whether m only announces a commit, or goes to a replica that the next commit does
// not need because enough full voters are ahead of it. If one of those stalls, the replica overtakes it.
func (g *Group) mayPostponeMessage(m *pb.Message) bool {
	if m.GetType() != pb.MsgApp || !g.inBurst() || !g.ready || g.rn.BasicStatus().LeadTransferee != 0 {
		return false
	}
	to, self := m.GetTo(), m.GetFrom()
	if len(m.Entries) == 0 || !slices.Contains(g.conf.Voters, to) {
		return true
	}
	var match uint64
	g.rn.WithProgress(func(id uint64, _ raft.ProgressType, p raftProgress) {
		if id == to {
			match = p.Match
		}
	})
	ahead := 0
	g.rn.WithProgress(func(id uint64, _ raft.ProgressType, p raftProgress) {
		if !p.IsLearner && (id == self || p.Match > match || p.Match == match && id < to) && !g.h.witness(ids.Node(id)) {
			ahead++
		}
	})
	return ahead > len(g.conf.Voters)/2
}

// mayPostponeApply reports whether nobody on this node waits for the entries to be applied.
func (g *Group) mayPostponeApply(item applyItem) bool {
	if g.leading || !g.inBurst() || len(item.confs) > 0 || g.backlog.Load() >= postponeBytes {
		return false
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	return len(g.confirmed) == 0
}

// postponement is the worker's record of postponed work.
type postponement struct {
	times  int // 0: there is none
	timer  *time.Timer
	groups []postponedGroup
}

type postponedGroup struct {
	g       *Group
	commits int // g.rate.current when the timer started
}

// postpone has reconsider called within postponeFor. Under a Stepper, the next tick calls catchUp instead.
func (w *worker) postpone(g *Group) {
	p := &w.postponed
	if !slices.ContainsFunc(p.groups, func(x postponedGroup) bool { return x.g == g }) {
		p.groups = append(p.groups, postponedGroup{g, g.rate.current})
	}
	if p.times == 0 {
		p.times = 1
		p.timer.Reset(postponeFor)
	}
}

// reconsider postpones the work again if all its groups have committed meanwhile, and so have not needed it.
func (w *worker) reconsider() {
	p := &w.postponed
	again := p.times > 0 && p.times < postponeTimes
	for i, x := range p.groups {
		again = again && x.g.rate.current > x.commits
		p.groups[i].commits = x.g.rate.current
	}
	if !again {
		w.catchUp()
		return
	}
	p.times++
	p.timer.Reset(postponeFor)
}

// catchUp makes all postponed work due.
func (w *worker) catchUp() {
	w.postponed.timer.Stop()
	w.postponed.times, w.postponed.groups = 0, nil
	for _, o := range w.out {
		o.due = len(o.buf) > 0
	}
	w.h.apply.start()
}
