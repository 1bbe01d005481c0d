package main

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

func TestSchedule(t *testing.T) {
	// A suite is "NAME WALL CPU", perhaps with a kind. One with a gate spends a second before it.
	for name, c := range map[string]struct {
		suites string
		stopAt time.Duration
		want   string // when each suite starts, and when all have ended
	}{
		"the longest first":                 {suites: "a 1 1, b 3 3, c 2 2", want: "a@2 b@0 c@0 end@3"},
		"more of those that wait":           {suites: "a 4 2, b 4 2, c 4 2, d 4 2, e 4 2", want: "a@0 b@0 c@0 d@0 e@4 end@8"},
		"a light one passes a heavy one":    {suites: "a 8 12, b 4 4, c 2 1", want: "a@0 b@8 c@0 end@12"},
		"more than the budget runs alone":   {suites: "a 4 12, b 2 0", want: "a@0 b@4 end@6"},
		"an idle one is still charged":      {suites: "a 8 14, b 2 0, c 2 0", want: "a@0 b@0 c@2 end@8"},
		"alone, and first":                  {suites: "a 9 0, b 2 0 alone, c 1 0 alone", want: "a@3 b@0 c@2 end@12"},
		"only the setup runs alone":         {suites: "a 4 0 gate, b 2 0 alone, c 3 0", want: "a+@3 a@0 b@1 c@3 end@7"},
		"one package does not run twice":    {suites: "a 2 0, a 1 0 race", want: "a@0 a@2 end@3"},
		"an interruption starts no more":    {suites: "a 4 8, b 2 4", stopAt: time.Second, want: "a@0 end@4"},
		"an interruption releases the gate": {suites: "a 4 0 gate, b 2 0 alone, c 1 0 alone", stopAt: 2 * time.Second, want: "a@0 b@1 end@3"},
	} {
		synctest.Test(t, func(t *testing.T) {
			var suites []*suite
			costs, gated := map[*suite]cost{}, map[*suite]bool{}
			for text := range strings.SplitSeq(c.suites, ",") {
				u, of, kind := &suite{}, cost{}, ""
				fmt.Sscan(text, &u.dir, &of.wall, &of.cpu, &kind)
				u.stage, u.alone = stage(kind), kind == "alone" || kind == "gate"
				suites, costs[u], gated[u] = append(suites, u), of, kind == "gate"
			}
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			if c.stopAt > 0 {
				time.AfterFunc(c.stopAt, cancel)
			}
			var mu sync.Mutex
			var steps []string
			began := time.Now()
			step := func(what string) {
				mu.Lock()
				defer mu.Unlock()
				steps = append(steps, fmt.Sprint(what, "@", time.Since(began).Seconds()))
			}
			schedule(ctx, suites, func(u *suite) cost { return costs[u] }, 2, func(u *suite, g *gate) {
				if step(u.dir); gated[u] {
					time.Sleep(time.Second)
					close(g.reached)
					select {
					case <-g.turn:
						step(u.dir + "+")
					case <-ctx.Done():
						return
					}
				}
				time.Sleep(time.Duration(costs[u].wall) * time.Second)
			})
			slices.Sort(steps)
			if step("end"); strings.Join(steps, " ") != c.want {
				t.Errorf("%s: %v, want %s", name, steps, c.want)
			}
		})
	}
}
