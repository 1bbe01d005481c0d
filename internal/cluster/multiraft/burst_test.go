package multiraft

import (
	"fmt"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	pb "go.etcd.io/raft/v3/raftpb"

	"github.com/unum-os/unum/internal/base/ids"
)

// busyLeader is a stepped leader of three voters, whose followers the test plays.
type busyLeader struct {
	t   *testing.T
	s   *Stepper
	g   *Group
	out captured
}

// acknowledge answers the appends that a follower was sent, and returns how many there were.
func (l busyLeader) acknowledge(n ids.Node) (appends int) {
	sent := l.out.sent[n]
	delete(l.out.sent, n)
	for _, b := range sent {
		ms, err := decodeMessages(1, n, b)
		if err != nil {
			l.t.Fatal(err)
		}
		for _, m := range ms {
			if m.m.GetType() == pb.MsgApp {
				appends++
				hears(l.t, l.s, n, &pb.Message{Type: pb.MsgAppResp.Enum(), Term: m.m.Term, Index: new(m.m.GetIndex() + uint64(len(m.m.Entries)))})
			}
		}
	}
	return appends
}

func (l busyLeader) propose() (committed func() bool) {
	p := l.s.Propose(l.g, fmt.Append(nil, l.g.log.last))
	quiesce(l.t, l.s)
	return func() bool {
		_, _, ok, err := p.Poll()
		return ok && err == nil
	}
}

func TestBurstUsesTheFastestFollower(t *testing.T) {
	s, g, out := steppedHost(t, 1, 2, 3)
	l := busyLeader{t, s, g, out}
	quiesce(t, s)
	ticks(t, s, 2*electionTicks)
	term := g.Status().Term + 1
	hears(t, s, 2, &pb.Message{Type: pb.MsgPreVoteResp.Enum(), Term: &term})
	hears(t, s, 2, &pb.Message{Type: pb.MsgVoteResp.Enum(), Term: &term})
	settle := func() {
		for l.acknowledge(2)+l.acknowledge(3) > 0 {
		}
	}
	for range burstCommits {
		l.propose()
		settle()
	}
	expect := func(fast, slow ids.Node) {
		t.Helper()
		for range 5 {
			committed := l.propose()
			if a, b := l.acknowledge(fast), l.acknowledge(slow); a != 1 || b != 0 || !committed() {
				t.Fatalf("%v got %d appends and %v got %d, want a commit with 1 and 0", fast, a, slow, b)
			}
		}
	}
	expect(2, 3)

	committed := l.propose() // node 2 stalls
	ticks(t, s, 1)
	if l.acknowledge(3); !committed() {
		t.Fatal("the postponed appends did not commit the entry")
	}
	l.acknowledge(3)
	committed = l.propose()
	if l.acknowledge(3); !committed() {
		t.Fatal("node 3 has not replaced the stalled follower")
	}

	expire := func(f func()) { // as the worker does for its timer
		f()
		if err := s.Work(); err != nil {
			t.Fatal(err)
		}
	}
	for _, commits := range []int{postponeTimes, 2} { // the postponement ends at its limit, or when commits stall
		for range 3 { // until both followers have everything
			expire(s.w.catchUp)
			settle()
		}
		for i := range postponeTimes {
			if i < commits {
				l.propose()
				l.acknowledge(2)
			}
			expire(s.w.reconsider)
			last := i == min(commits, postponeTimes-1)
			if sent := len(out.sent[3]) > 0; sent != last {
				t.Fatalf("after %d periods with %d commits, node 3 has its appends: %v", i+1, commits, sent)
			} else if last {
				break
			}
		}
	}

	ticks(t, s, 2) // the burst ends
	settle()
	l.propose()
	if len(out.sent[2]) == 0 || len(out.sent[3]) == 0 {
		t.Fatal("an append was postponed outside a burst")
	}
}

// The last entries of a burst reach every replica's state without a heartbeat.
func TestBurstEndsWithoutATick(t *testing.T) {
	n := newNetwork()
	var nodes []*node
	for id := range ids.Node(3) {
		nodes = append(nodes, start(t, n, id+1, vfs.NewCrashableMem(), func(h *Host) {
			h.cfg.Tick = time.Hour
			bootstrap(t, h, 1, 2, 3)
		}))
	}
	first := nodes[0].h.Group(tg)
	first.h.in.push(event{kind: evCall, g: first, fn: func() { _ = first.rn.Campaign() }})
	leader(t, nodes)
	ctx := testCtx(t)
	var last uint64
	for i := range 3 * burstCommits {
		var err error
		if _, last, err = first.Propose(ctx, fmt.Append(nil, i)); err != nil {
			t.Fatal(err)
		}
	}
	for _, nd := range nodes {
		select {
		case <-nd.h.Group(tg).awaitApplied(ctx, last).done:
		case <-ctx.Done():
			t.Fatalf("%v has not applied entry %d", nd.h.cfg.Self, last)
		}
	}
}
