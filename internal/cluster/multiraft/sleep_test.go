package multiraft

import (
	"context"
	"fmt"
	"net"
	"slices"
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	pb "go.etcd.io/raft/v3/raftpb"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/testenv"
)

// dorm is three stepped hosts with many groups. Messages take no time, and the hosts tick together.
type dorm struct {
	t      testing.TB
	groups []ids.Group
	hosts  map[ids.Node]*Stepper // those that run
	disks  map[ids.Node]*vfs.MemFS
	cut    map[[2]ids.Node]bool
	hung   ids.Node // its disk ends no write
	ticks  int
	mail   []dormLetter

	messages, bytes, raft int // sent; raft counts the messages of single groups within them
}

type dormLetter struct {
	from, to ids.Node
	msg      []byte
}

type dormPort struct {
	d    *dorm
	self ids.Node
}

func (p dormPort) Send(to ids.Node, msg []byte) error {
	d := p.d
	ms, err := decodeMessages(p.self, to, msg)
	if err != nil {
		d.t.Fatal(err)
	}
	d.messages, d.bytes = d.messages+1, d.bytes+len(msg)
	d.raft += len(slices.DeleteFunc(ms, func(m groupMessage) bool { return m.pair != nil }))
	d.mail = append(d.mail, dormLetter{p.self, to, msg})
	return nil
}

func (dormPort) Dial(context.Context, ids.Node, string) (net.Conn, error) { return nil, net.ErrClosed }

var dormNodes = []ids.Node{1, 2, 3}

// newDorm returns hosts whose groups all sleep, led by node 1.
func newDorm(t testing.TB, groups int) *dorm {
	d := &dorm{t: t, hosts: map[ids.Node]*Stepper{}, disks: map[ids.Node]*vfs.MemFS{}, cut: map[[2]ids.Node]bool{}}
	for i := range groups {
		d.groups = append(d.groups, ids.Group(10+i))
	}
	t.Cleanup(func() {
		for n := range d.hosts {
			d.stop(n)
		}
	})
	for _, n := range dormNodes {
		d.disks[n] = vfs.NewCrashableMem()
		d.boot(n, func(h *Host) {
			for _, g := range d.groups {
				if err := h.Bootstrap(g, dormNodes); err != nil {
					t.Fatal(err)
				}
			}
		})
		open(t, d.hosts[n].h)
	}
	for _, id := range d.groups {
		g := d.group(1, id)
		g.h.in.push(event{kind: evCall, g: g, fn: func() { _ = g.rn.Campaign() }})
	}
	d.until(20, d.asleep)
	return d
}

// boot starts n, without opening its groups.
func (d *dorm) boot(n ids.Node, prepare func(*Host)) {
	h, err := New(Config{Self: n, Dir: "/d", Transport: dormPort{d, n}, FS: d.disks[n], Log: complaints, Now: d.now})
	if err != nil {
		d.t.Fatal(err)
	}
	if prepare != nil {
		prepare(h)
	}
	if d.hosts[n], err = h.Stepper(); err != nil {
		d.t.Fatal(err)
	}
}

func (d *dorm) now() clock.Instant { return clock.Instant((1 + d.ticks) * int(DefaultTick)) }

func (d *dorm) stop(n ids.Node) {
	s := d.hosts[n]
	delete(d.hosts, n)
	d.must(s.Stop())
	d.must(s.h.Close())
}

func (d *dorm) must(err error) {
	if err != nil {
		d.t.Fatal(err)
	}
}

func (d *dorm) group(n ids.Node, g ids.Group) *Group { return d.hosts[n].h.Group(g) }

// hop lets the hosts do all they can, and then delivers the messages. It reports whether there were any.
func (d *dorm) hop() bool {
	for _, n := range dormNodes {
		for s := d.hosts[n]; s != nil; {
			due := s.Due()
			if due.Write = due.Write && n != d.hung; due == (Due{}) {
				break
			}
			for _, f := range []func() error{s.Work, s.Apply, s.Trim, s.Ship} {
				d.must(f())
			}
			if n != d.hung {
				d.must(s.Write())
			}
		}
	}
	mail := d.mail
	d.mail = nil
	for _, m := range mail {
		if s := d.hosts[m.to]; s != nil && !d.cut[[2]ids.Node{m.from, m.to}] {
			d.must(s.h.Receive(m.from, m.msg))
		}
	}
	return len(mail) > 0
}

func (d *dorm) pump() {
	for d.hop() {
	}
}

func (d *dorm) pass(ticks int) {
	for range ticks {
		d.pump()
		d.ticks++
		for _, n := range dormNodes {
			if s := d.hosts[n]; s != nil {
				d.must(s.Tick())
			}
		}
		d.pump()
	}
}

// until passes ticks until ok holds, and fails the test if that takes more than limit.
func (d *dorm) until(limit int, ok func() bool) {
	d.t.Helper()
	for i := 0; !ok(); i++ {
		if i == limit {
			d.t.Fatalf("not within %d ticks; awake: %d, %d, %d", limit, d.awake(1), d.awake(2), d.awake(3))
		}
		d.pass(1)
	}
}

func (d *dorm) awake(n ids.Node) int {
	if d.hosts[n] == nil {
		return 0
	}
	return len(d.hosts[n].w.ticking)
}

// asleep reports whether all replicas on running hosts sleep, with a leader.
func (d *dorm) asleep() bool {
	for n, s := range d.hosts {
		for _, id := range d.groups {
			g := d.group(n, id)
			if lead, _ := g.Leader(); !s.Asleep(g) || g.ticking || d.hosts[lead] == nil {
				return false
			}
		}
	}
	return true
}

// led counts the groups that node 2 or 3 leads.
func (d *dorm) led(groups []ids.Group) (count int) {
	for _, g := range groups {
		if d.group(2, g).IsLeader() || d.group(3, g).IsLeader() {
			count++
		}
	}
	return count
}

func (d *dorm) resetCounts() { d.messages, d.bytes, d.raft = 0, 0, 0 }

// hops returns after how many one-way trips all of ps have succeeded, or -1 if that needs a tick.
func (d *dorm) hops(ps ...*Pending) int {
	d.t.Helper()
	for hops := 0; ; hops++ {
		more := d.hop()
		ps = slices.DeleteFunc(ps, func(p *Pending) bool {
			_, _, ok, err := p.Poll()
			d.must(err)
			return ok
		})
		if len(ps) == 0 {
			return hops
		} else if !more {
			return -1
		}
	}
}

func (d *dorm) write(groups ...ids.Group) {
	d.t.Helper()
	var ps []*Pending
	for _, g := range groups {
		ps = append(ps, d.hosts[1].Propose(d.group(1, g), fmt.Append(nil, d.ticks)))
	}
	if hops := d.hops(ps...); hops != 2 {
		d.t.Fatalf("a proposal took %d trips, want 2", hops)
	}
}

func TestIdleCostIsConstant(t *testing.T) {
	for _, groups := range []int{1, 300} {
		d := newDorm(t, groups)
		d.resetCounts()
		d.pass(10)
		if d.messages != 10*4 || d.bytes > 40*d.messages || d.raft > 0 || !d.asleep() {
			t.Errorf("%d groups, 10 ticks: %d messages with %d bytes and %d Raft messages", groups, d.messages, d.bytes, d.raft)
		}
	}
}

// Where two nodes lead groups for each other, the answer travels with the heartbeat.
func TestOneMessageEachWay(t *testing.T) {
	d := newDorm(t, 3)
	for i, g := range d.groups {
		d.hosts[1].Transfer(d.group(1, g), dormNodes[i])
	}
	d.pump()
	d.until(20, d.asleep)
	d.resetCounts()
	d.pass(20)
	if d.messages != 20*6 || d.led(d.groups) != 2 || !d.asleep() {
		t.Errorf("%d messages in 20 ticks", d.messages)
	}
}

func TestBarriersWakeNothing(t *testing.T) {
	d := newDorm(t, 300)
	for n, trips := range map[ids.Node]int{1: 2, 2: 4} {
		d.pump()
		d.resetCounts()
		var ps []*Pending
		for _, g := range d.groups {
			ps = append(ps, d.hosts[n].ReadIndex(d.group(n, g)))
		}
		if hops := d.hops(ps...); hops != trips {
			t.Errorf("on %v: %d trips, want %d", n, hops, trips)
		}
		if n == 1 && (d.messages != 4 || d.bytes > 4*40) {
			t.Errorf("%d messages with %d bytes", d.messages, d.bytes)
		}
	}
	if d.pass(1); !d.asleep() {
		t.Error("groups have woken")
	}
	for n, s := range d.hosts {
		if s.w.inUse(d.group(n, 10)) {
			t.Errorf("a read has marked the group as in use on %v", n)
		}
	}
}

func TestNewGroupsElectAtOnce(t *testing.T) {
	d := newDorm(t, 0)
	for _, n := range dormNodes {
		for g := range ids.Group(6) {
			d.must(d.hosts[n].h.Bootstrap(20+g, dormNodes))
		}
		open(t, d.hosts[n].h)
	}
	d.pass(1)
	led := map[ids.Node]int{}
	for g := range ids.Group(6) {
		leader, _ := d.group(1, 20+g).Leader()
		led[leader]++
	}
	if led[1] != 2 || led[2] != 2 || led[3] != 2 {
		t.Errorf("after one tick the nodes lead %v groups", led)
	}
}

func TestProposalWakesOneGroup(t *testing.T) {
	d := newDorm(t, 10)
	d.write(12)
	d.pass(1)
	if d.awake(1) != 1 || d.awake(2) != 1 || count(t, d.group(3, 12)) != 1 {
		t.Errorf("%d and %d groups are awake", d.awake(1), d.awake(2))
	}
	d.until(sleepTicks+3, d.asleep)
}

func TestGroupsInUseElectFirst(t *testing.T) {
	d := newDorm(t, testenv.Pick(700, 3000, 10_000))
	used := d.groups[len(d.groups)-3:] // the last in the queue
	read, written, marked := used[0], used[1], used[2]
	d.write(written)
	d.until(10, func() bool { return d.awake(1) == 0 })
	d.hops(d.hosts[1].Confirm(d.group(1, read)))
	d.group(3, marked).Use()
	d.pass(1)
	died := d.now()
	d.stop(1)
	d.pass(electionTicks)
	for _, g := range used {
		if d.group(3, g).asleep {
			t.Errorf("group %d is in use and sleeps on", g)
		}
	}
	if awake := d.awake(3); awake > 2*usualLimits.wakes+3 {
		t.Errorf("%d groups woke at once", awake)
	}
	d.until(electionTicks-1, func() bool { return d.led(used) == 3 })
	if d.led(d.groups) == len(d.groups) {
		t.Error("the unused groups did not wait")
	}
	d.until(50+len(d.groups)/50, d.asleep)
	for _, id := range d.groups {
		lead, _ := d.group(2, id).Leader()
		if sole := d.group(lead, id).Sole(); sole < died || sole.Sub(died) > 2*DefaultTick+d.now().Sub(died)/10 {
			t.Fatalf("group %d: Sole is %v after the last heartbeat", id, sole.Sub(died))
		}
	}
}

func TestCutOffNodeCampaignsInFewGroups(t *testing.T) {
	d := newDorm(t, 700)
	for _, n := range dormNodes {
		d.cut[[2]ids.Node{3, n}], d.cut[[2]ids.Node{n, 3}] = true, true
	}
	for range 3 * seekTicks {
		if d.pass(1); d.awake(3) > usualLimits.seeking+usualLimits.wakes {
			t.Fatalf("%d groups are awake", d.awake(3))
		}
	}
	clear(d.cut)
	d.until(3, d.asleep)
	if d.led(d.groups) > 0 {
		t.Error("its return caused elections")
	}
}

// A leader that hears nobody steps down as if it were awake, and its heartbeats do not keep the others from electing.
func TestDeafLeader(t *testing.T) {
	d := newDorm(t, 1)
	d.cut[[2]ids.Node{2, 1}], d.cut[[2]ids.Node{3, 1}] = true, true
	p := d.hosts[1].Confirm(d.group(1, 10))
	d.until(2*electionTicks, func() bool { return !d.group(1, 10).IsLeader() })
	d.until(4*electionTicks, func() bool { return d.led(d.groups) == 1 })
	if _, _, ok, _ := p.Poll(); ok {
		t.Error("a barrier passed without a majority")
	}
}

func TestFollowerReturns(t *testing.T) {
	d := newDorm(t, 300)
	d.stop(3)
	d.pass(electionTicks)
	d.write(d.groups[:5]...)
	d.until(15, func() bool { return d.awake(1) == 0 })
	d.resetCounts()
	d.pass(50)
	if p := d.group(1, 10).Status().Progress; d.raft > 0 || p[3].Active || p[3].Lag < 50*DefaultTick || !p[2].CaughtUp {
		t.Errorf("while it is dead: %d Raft messages, %+v", d.raft, p)
	}
	d.boot(3, nil)
	d.pass(3) // the offers find no replicas
	open(t, d.hosts[3].h)
	d.until(4, func() bool { return count(t, d.group(3, 14)) == 1 })
	if d.awake(1) != 5 {
		t.Errorf("%d groups woke, but only 5 had changed", d.awake(1))
	}
	d.until(10, d.asleep)
	for _, g := range d.groups {
		if st := d.group(1, g).Status(); st.Term != 2 || !st.Progress[3].CaughtUp {
			t.Fatalf("%+v", st)
		}
	}
}

func TestStalledFollowerKeepsNoGroupAwake(t *testing.T) {
	d := newDorm(t, 1)
	d.hung = 3
	d.write(10)
	d.pass(2 * maxBackoff)
	awake := 0
	for range 2 * maxBackoff {
		d.pass(1)
		awake += d.awake(1)
	}
	if awake == 0 || awake > 3*(sleepTicks+1) || d.group(3, 10).Status().Leader != 1 {
		t.Errorf("awake in %d ticks; %+v", awake, d.group(3, 10).Status())
	}
	d.hung = 0
	d.until(2, func() bool { return count(t, d.group(3, 10)) == 1 && d.group(1, 10).Status().Progress[3].Lag == 0 })
}

func TestColdStartIsPaced(t *testing.T) {
	d := newDorm(t, 700)
	for _, n := range dormNodes {
		d.stop(n)
		d.boot(n, nil)
		open(t, d.hosts[n].h)
	}
	d.until(80, func() bool {
		if seeking := d.hosts[1].w.seeking; seeking > usualLimits.seeking+2*usualLimits.wakes {
			t.Fatalf("%d groups look for a leader at once", seeking)
		}
		return d.asleep()
	})
}

func TestLogOfASleepingGroupIsCut(t *testing.T) {
	d := newDorm(t, 1)
	d.hops(d.hosts[1].Propose(d.group(1, 10), []byte(strings.Repeat("x", 2*idleLogBytes))))
	d.pass(100)
	if size, _ := d.group(2, 10).LogSize(); size < 2*idleLogBytes {
		t.Fatalf("the log was cut at once, to %d bytes", size)
	}
	d.pass(2 * int(usualLimits.idle))
	for _, n := range dormNodes {
		if size, _ := d.group(n, 10).LogSize(); size > 0 {
			t.Errorf("the log on %v has %d bytes", n, size)
		}
	}
	d.write(10)
}

func TestGroupsWithoutMajorityDoNotBlockTheQueue(t *testing.T) {
	d := newDorm(t, 1)
	h := d.hosts[2].h
	for g := range ids.Group(usualLimits.seeking + 1) {
		d.must(h.Bootstrap(100+g, []ids.Node{2, 8, 9}))
		open(t, h, 100+g)
		h.Group(100 + g).Use()
	}
	d.pass(2 * electionTicks)
	d.stop(1)
	d.until(electionTicks, func() bool { return !d.group(2, 10).asleep })
}

func TestOfferOfLostEntriesStopsVotes(t *testing.T) {
	s, g, out := steppedHost(t, 1, 2, 3)
	hearsBytes(t, s, 2, appendPair(nil, &pairMessage{session: 1, beat: 1, notices: []notice{{noticeSleep, tg, 2, 100}}}))
	hears(t, s, 3, &pb.Message{Type: pb.MsgVote.Enum(), Term: new(uint64(3)), Index: new(uint64(99)), LogTerm: new(uint64(2))})
	if len(out.sent[3]) > 0 || s.Asleep(g) {
		t.Errorf("it has voted, or sleeps: %+v", g.Status())
	}
}

// Node 2 votes in a later term of the last group, and node 1 hears of that only through the pair heartbeats.
func TestVoterOfALaterTermConfirmsNothing(t *testing.T) {
	for fault, before := range map[Fault]func(*dorm){
		LeaveSilently: func(*dorm) {},
		PartialAnswer: func(d *dorm) { // so that the notice does not fit into the first answer
			for _, id := range d.groups[:len(d.groups)-1] {
				g := d.group(2, id)
				g.h.in.push(event{kind: evCall, g: g, fn: func() {}})
			}
		},
		IgnoreRestart: func(d *dorm) {
			d.stop(2)
			d.boot(2, nil)
			open(t, d.hosts[2].h)
		},
	} {
		for _, planted := range []Fault{NoFault, fault} {
			d := newDorm(t, 3)
			d.stop(3)
			before(d)
			for _, s := range d.hosts {
				s.h.cfg.Hooks, s.w.limits.notices = &Hooks{Fault: planted}, 1
			}
			vote, err := appendMessage(nil, 12, &pb.Message{Type: pb.MsgVote.Enum(), From: new(uint64(3)), To: new(uint64(2)),
				Term: new(uint64(3)), LogTerm: new(uint64(2)), Index: new(uint64(2)), Context: []byte("CampaignTransfer")})
			d.must(err)
			d.must(d.hosts[2].h.Receive(3, vote))
			d.pump()
			if passed := d.hops(d.hosts[1].Confirm(d.group(1, 12))) >= 0; passed != (planted != NoFault) {
				t.Errorf("case %d, with fault %d: the barrier passed: %v", fault, planted, passed)
			}
		}
	}
}

func TestDroppedFollowerConfirmsNothing(t *testing.T) {
	d := newDorm(t, 2)
	d.stop(3)
	d.must(d.hosts[2].h.Drop(10))
	if d.hops(d.hosts[1].Confirm(d.group(1, 10))) >= 0 || d.hops(d.hosts[1].Confirm(d.group(1, 11))) < 0 {
		t.Error("only the other group has a majority")
	}
}
