package members

import (
	"context"
	"maps"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
)

// bubbleClock runs with the time of package synctest.
type bubbleClock struct{ ahead time.Duration }

func (c bubbleClock) Now() clock.Instant { return clock.Instant(time.Now().UnixNano()) }
func (c bubbleClock) Wall() time.Time    { return time.Now().Add(c.ahead) }

func TestClusterTime(t *testing.T) {
	const (
		year   = 365 * 24 * time.Hour
		silent = time.Duration(-1)
		oneWay = 5 * time.Millisecond
	)
	type voters = map[ids.Node]time.Duration // how far each clock is ahead; this node is 2
	for name, c := range map[string]struct {
		own    time.Duration
		rounds []voters
		want   time.Duration
	}{
		"this node is behind":         {-time.Minute, []voters{{1: 0}}, 0},
		"this voter is far ahead":     {year, []voters{{1: 0, 2: year, 3: 0}}, 0},
		"another voter is far ahead":  {0, []voters{{1: year, 2: 0, 3: 0}}, 0},
		"the older of two decides":    {-time.Minute, []voters{{1: 0, 2: -time.Minute}}, 0},
		"a right voter goes down":     {year, []voters{{1: 0, 2: year, 3: 0}, {1: 0, 2: year, 3: silent}}, 0},
		"only a wrong voter answers":  {0, []voters{{1: -year, 2: 0, 3: silent}}, 0},
		"no majority":                 {year, []voters{{1: 0, 3: 0, 4: 0}, {1: silent, 3: silent, 4: year}}, 0},
		"the majority is put right":   {0, []voters{{1: year, 3: year, 4: 0}, {1: 0, 3: year, 4: 0}}, 0},
		"the majority is set forward": {0, []voters{{1: 0, 3: 0, 4: 0}, {1: time.Hour, 3: time.Hour, 4: 0}}, time.Hour},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				own := bubbleClock{c.own}
				clocks := &Clocks{cfg: ClocksConfig{Self: 2, Clock: own}, cluster: clock.NewCorrected(own)}
				for _, round := range c.rounds {
					ctx, cancel := context.WithTimeout(t.Context(), time.Second)
					clocks.follow(ctx, func() time.Duration { return time.Hour }, func() []ids.Node { return slices.Collect(maps.Keys(round)) },
						func(_ context.Context, p ids.Node) (time.Time, bool) {
							time.Sleep(oneWay)
							defer time.Sleep(oneWay)
							return time.Now().Add(round[p]), round[p] != silent
						})
					cancel()
				}
				if got := time.Until(clocks.Cluster().Wall()); (got-c.want).Abs() > oneWay || c.own == c.want && len(c.rounds) == 1 && got != c.want {
					t.Errorf("the estimate is %v ahead, want %v", got, c.want)
				}
			})
		})
	}
}
