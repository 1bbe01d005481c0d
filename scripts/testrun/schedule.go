package main

import (
	"cmp"
	"context"
	"runtime"
	"slices"
)

const (
	// busyShare is the part of the processors that tests may keep busy on average. The rest absorbs their bursts.
	busyShare = 0.85
	// minLoad is the least that a suite is charged, in processors. One that mostly waits must still start its lab.
	minLoad = 0.25
	// maxAtOnce bounds the labs, and thus the memory and the loop devices, on a machine with many processors.
	maxAtOnce = 32
)

// defaultBudget returns how many processors the selected tests may keep busy.
func defaultBudget(sel selection) float64 {
	if sel.kernels != "" {
		return float64(min(runtime.GOMAXPROCS(0), guestsAtOnce)) // an emulated guest's clock waits for the host
	}
	return busyShare * float64(runtime.GOMAXPROCS(0))
}

// gate holds a test in testenv.ParallelAfterSetup.
type gate struct {
	reached chan struct{} // closed when the test waits
	turn    chan struct{} // closed to let it continue
}

// task is a suite that waits for its turn.
type task struct {
	*suite
	wall, load float64 // seconds and processors
	finish     func()  // runs it to its end
}

// schedule calls run for each suite. Those that must run alone come first, one after another. The others follow,
// the longest first, while the sum of their loads fits the budget. The gate is nil unless the suite begins alone.
// When ctx ends, schedule starts nothing more, and waits for the calls that it has made.
func schedule(ctx context.Context, suites []*suite, costOf func(*suite) cost, budget float64, run func(*suite, *gate)) {
	var waiting []*task
	var held []chan struct{}
	for _, u := range suites {
		c := costOf(u)
		t := &task{u, c.wall, max(c.cpu/c.wall, minLoad), func() { run(u, nil) }}
		if u.alone && ctx.Err() == nil {
			g, done := &gate{make(chan struct{}), make(chan struct{})}, make(chan struct{})
			go func() { run(u, g); close(done) }()
			select {
			case <-done:
				continue
			case <-g.reached:
				t.finish, held = func() { close(g.turn); <-done }, append(held, done)
			}
		}
		waiting = append(waiting, t)
	}
	slices.SortStableFunc(waiting, func(a, b *task) int { return cmp.Compare(b.wall, a.wall) })

	var running []*task
	ended := make(chan *task)
	for {
		i := slices.IndexFunc(waiting, func(t *task) bool { return t.fits(running, budget) })
		if i >= 0 && ctx.Err() == nil {
			t := waiting[i]
			waiting, running = slices.Delete(waiting, i, i+1), append(running, t)
			go func() { t.finish(); ended <- t }()
		} else if len(running) > 0 {
			i := slices.Index(running, <-ended)
			running = slices.Delete(running, i, i+1)
		} else {
			break
		}
	}
	for _, done := range held {
		<-done
	}
}

// fits reports whether a task may start beside those that run. One that exceeds the budget gets the machine to itself.
func (t *task) fits(running []*task, budget float64) bool {
	load := t.load
	for _, other := range running {
		if other.dir == t.dir && (other.stage == raceStage || t.stage == raceStage) {
			return false // a package's tests do not expect a second copy of themselves
		}
		load += other.load
	}
	return len(running) == 0 || load <= budget && len(running) < maxAtOnce
}
