package main

import (
	"os"
	"sync"
	"time"
)

// gate holds a test in testenv.ParallelAfterSetup.
type gate struct {
	reached chan struct{} // closed when the test waits
	input   *os.File      // the test's standard input
	release *os.File      // the other end of input; closing it lets the test continue
}

// runStage runs a stage's suites, and reports whether all have passed. It schedules them as go test schedules the tests
// of one package: first those that run alone, one after another, and then the others, as many at once as the stage is wide.
func (r *runner) runStage(s *stage) bool {
	var (
		mu      sync.Mutex // of the maps
		failed  = map[string]bool{}
		elapsed = map[string]time.Duration{}
	)
	record := func(u *suite, took time.Duration, err error) {
		mu.Lock()
		defer mu.Unlock()
		elapsed[u.dir] += took
		if err != nil {
			r.printf("%s: %v\n", u.dir, err)
			failed[u.dir] = true
		}
	}
	run := func(u *suite, g *gate) {
		began := time.Now()
		err := r.report(s, u, g)
		record(u, time.Since(began), err)
	}

	var resumed, started []func() // each runs a suite to its end
	for _, u := range s.suites {
		if !u.alone {
			started = append(started, func() { run(u, nil) })
			continue
		}
		input, release, err := os.Pipe()
		if err != nil {
			record(u, 0, err)
			continue
		}
		g, done := &gate{make(chan struct{}), input, release}, make(chan struct{})
		go func() {
			defer close(done)
			defer g.input.Close()
			run(u, g)
		}()
		finish := func() { g.release.Close(); <-done }
		select {
		case <-done:
			finish()
		case <-g.reached:
			resumed = append(resumed, finish)
		}
	}

	var wg sync.WaitGroup
	slots := make(chan struct{}, s.width)
	for _, finish := range append(resumed, started...) {
		slots <- struct{}{}
		wg.Go(func() { finish(); <-slots })
	}
	wg.Wait()

	if s.perTest {
		for _, dir := range s.dirs() {
			verdict := "pass"
			if failed[dir] {
				verdict = "fail"
			}
			r.printf(`{"Time":%q,"Action":%q,"Package":%q,"Elapsed":%.3f}`+"\n", time.Now().Format(time.RFC3339Nano), verdict, dir, elapsed[dir].Seconds())
		}
	}
	return len(failed) == 0
}
