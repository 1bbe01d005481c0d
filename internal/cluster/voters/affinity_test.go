package voters

import (
	"math/rand/v2"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
)

// A workload returns the commits a second of the nodes 1 to 3.
type workload func(at time.Duration, leader ids.Node) [3]int

// followWriters runs a workload on a volume that node 1 leads at first. It returns the times of the moves, and the last leader.
// Each node has its own record and its own clock, and drops the record as soon as it may.
func followWriters(seed uint64, length time.Duration, load workload) (moves []time.Duration, leader ids.Node) {
	rng := rand.New(rand.NewPCG(seed, 0))
	var records [4]Affinity
	leader = 1
	for at := time.Duration(0); at < length; {
		span := SampleEvery + time.Duration(rng.IntN(200)-100)*time.Millisecond
		at += span
		now := func(n ids.Node) clock.Instant { return clock.Instant(at + time.Duration(n)*100*time.Hour) }
		commits := map[ids.Node]int{}
		for i, rate := range load(at, leader) {
			if n := int(float64(rate) * span.Seconds() * (0.8 + 0.4*rng.Float64())); n > 0 {
				commits[ids.Node(i+1)] = n
			}
			if n := ids.Node(i + 1); records[n].Forgettable(now(n)) {
				records[n] = Affinity{}
			}
		}
		if len(commits) == 0 {
			continue
		}
		if to := records[leader].Observe(leader, now(leader), span, commits); to != 0 {
			offered, answered := records[leader].Doublings(now(leader)), records[to].Doublings(now(to))
			records[to].Moved(now(to), offered, true)
			records[leader].Moved(now(leader), answered, false)
			moves, leader = append(moves, at), to
		}
	}
	return moves, leader
}

func steady(rates ...int) workload {
	return func(time.Duration, ids.Node) [3]int { return [3]int(rates) }
}

// inTurn lets each of the first nodes write alone for a period.
func inTurn(nodes int, period time.Duration) workload {
	return func(at time.Duration, _ ids.Node) (rates [3]int) {
		rates[int(at/period)%nodes] = 500
		return rates
	}
}

func TestLeaderFollowsItsWriter(t *testing.T) {
	for name, load := range map[string]workload{
		"alone":                    steady(0, 1000, 0),
		"on a slow disk":           steady(0, 20, 0),
		"beside background writes": steady(5, 100, 5),
		"with a stall": func(at time.Duration, _ ids.Node) [3]int {
			if at > 3*time.Second && at < 3900*time.Millisecond {
				return [3]int{}
			}
			return [3]int{0, 300, 0}
		},
	} {
		for seed := range uint64(20) {
			if moves, leader := followWriters(seed, time.Hour, load); len(moves) != 1 || leader != 2 || moves[0] > 12*time.Second {
				t.Errorf("%s, seed %d: moves at %v, and %v leads", name, seed, moves, leader)
			}
		}
	}
}

func TestLeaderStays(t *testing.T) {
	for name, load := range map[string]workload{
		"idle":              steady(0, 0, 0),
		"background writes": steady(0, 5, 0),
		"the leader writes": steady(1000, 50, 0),
		"equal writers":     steady(300, 300, 0),
		"equal followers":   steady(0, 300, 300),
		"quick turns":       inTurn(3, 5*time.Second),
		"bursts": func(at time.Duration, _ ids.Node) [3]int {
			if at%(20*time.Second) < 5*time.Second {
				return [3]int{0, 5000, 0}
			}
			return [3]int{}
		},
		"whoever leads is faster": func(_ time.Duration, leader ids.Node) [3]int {
			rates := [3]int{100, 100, 0}
			rates[leader-1] = 1000
			return rates
		},
	} {
		for seed := range uint64(5) {
			if moves, _ := followWriters(seed, time.Hour, load); len(moves) > 0 {
				t.Errorf("%s, seed %d: moves at %v", name, seed, moves)
			}
		}
	}
}

// Writers that would pull the leader back and forth cause a few moves at first, and then at most one in ten minutes.
func TestRivalWritersCauseFewMoves(t *testing.T) {
	const length = 12 * time.Hour
	loads := map[string]workload{
		"whoever follows is faster": func(_ time.Duration, leader ids.Node) [3]int {
			rates := [3]int{1000, 1000, 0}
			rates[leader-1] = 100
			return rates
		},
		"the next node is faster": func(_ time.Duration, leader ids.Node) (rates [3]int) {
			rates[leader%3] = 1000
			return rates
		},
	}
	for _, period := range []time.Duration{12 * time.Second, time.Minute, 5 * time.Minute, 20 * time.Minute} {
		loads["two in turns of "+period.String()] = inTurn(2, period)
		loads["three in turns of "+period.String()] = inTurn(3, period)
	}
	for name, load := range loads {
		for seed := range uint64(2) {
			moves, _ := followWriters(seed, length, load)
			if len(moves) == 0 {
				t.Errorf("%s, seed %d: the writers do not pull", name, seed)
			}
			for i, at := range moves {
				if i >= maxDoublings+int(at/leastCalm) {
					t.Errorf("%s, seed %d: %d moves within %v", name, seed, i+1, at)
					break
				}
			}
		}
	}
}

func TestWaitForAMoveRecovers(t *testing.T) {
	const rivalry, calm = time.Hour, 10 * time.Hour
	moves, _ := followWriters(1, rivalry+calm+time.Minute, func(at time.Duration, leader ids.Node) (rates [3]int) {
		if at < rivalry {
			rates[leader%2] = 1000
		} else if at > rivalry+calm {
			rates[2] = 1000
		}
		return rates
	})
	if last := moves[len(moves)-1] - rivalry - calm; last < 0 || last > 10*time.Second {
		t.Errorf("moves at %v", moves)
	}
}

func TestAffinityKeepsAndPauses(t *testing.T) {
	var a Affinity
	now := clock.Instant(time.Hour)
	// write returns after how many seconds of writing the node is named, or 0.
	write := func(n ids.Node, seconds int) int {
		for i := range seconds {
			if now = now.Add(time.Second); a.Observe(1, now, time.Second, map[ids.Node]int{n: 100}) == n {
				return i + 1
			}
		}
		return 0
	}
	if write(1, 3); a.Keeps(now) {
		t.Error("a burst keeps the volume")
	}
	if write(1, 10); !a.Keeps(now.Add(keepFor-1)) || a.Forgettable(now.Add(keepFor-1)) || !a.Forgettable(now.Add(keepFor)) {
		t.Error("the main writer does not keep the volume for keepFor")
	}
	if first, again := write(2, 20), write(2, 20); first != 8 || again != 1 {
		t.Errorf("another writer is named after %d s, and again after %d s", first, again)
	}
	if a.Refused(2); write(2, 20) != 4 {
		t.Error("a refusal causes no pause")
	}
	if a.Moved(now, 1<<40, false); a.Keeps(now) || a.Doublings(now) != maxDoublings {
		t.Errorf("after a move away: %+v", a)
	}
	if a.Moved(now, -1, true); !a.Keeps(now) || a.Doublings(now) != maxDoublings {
		t.Errorf("after a move here: %+v", a)
	}
	if a = (Affinity{}); a.Observe(1, now, time.Minute, map[ids.Node]int{2: 10_000}) != 0 {
		t.Error("one late sample moves the leader")
	}
}

func TestDiskKeepsUp(t *testing.T) {
	const flash, spinning = 200 * time.Microsecond, 9 * time.Millisecond
	if !DiskKeepsUp(4*flash, flash) || !DiskKeepsUp(spinning+5*time.Millisecond, spinning) || !DiskKeepsUp(flash, spinning) || DiskKeepsUp(spinning, flash) {
		t.Error("only a disk of a slower kind should prevent a move")
	}
}
