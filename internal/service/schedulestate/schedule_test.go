package schedulestate

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/queuestate"
	"github.com/unum-os/unum/internal/service/schedule/cron"
)

const hour, epoch = 3600, 500_000 * hour

var hourly, _ = cron.Parse("@hourly", time.UTC)

func TestAdvance(t *testing.T) {
	for name, c := range map[string]struct{ clock, runs []float64 }{ // in hours; the schedule is created at the first reading
		"steady":                  {[]float64{0.5, 0.9, 1, 1.5, 2.1}, []float64{1, 2}},
		"outage":                  {[]float64{0.5, 1, 7.5, 7.6, 8}, []float64{1, 7, 8}},
		"set back":                {[]float64{0.5, 1, 2, 0.7, 1, 2, 3}, []float64{1, 2, 3}},
		"a year ahead, corrected": {[]float64{0.5, 1, 9000.5, 1.5, 2, 8999, 9000, 9001}, []float64{1, 9000, 2, 8999, 9001}},
		"created a year ahead":    {[]float64{9000.5, 0.5, 1, 2}, []float64{1, 2}},
		"booted in 1970":          {[]float64{0.5, -499_999.5, 0.7, 1}, []float64{1}},
	} {
		created := epoch + int64(c.clock[0]*hour)
		p := Progress{Created: created, Cursor: created}
		var runs []float64
		for _, now := range c.clock {
			if planned, due := p.Advance(hourly, epoch+int64(now*hour)); due {
				runs = append(runs, float64(planned-epoch)/hour)
			}
		}
		if !slices.Equal(runs, c.runs) {
			t.Errorf("%s: runs at %v, want %v", name, runs, c.runs)
		}
	}
}

func TestNoTimeIsDueTwice(t *testing.T) {
	for seed := range uint64(20) {
		rng := rand.New(rand.NewPCG(seed, 0))
		p, ran := Progress{Created: epoch, Cursor: epoch}, map[int64]bool{}
		for i, now, highest := 0, int64(epoch), int64(epoch); i < 500; i++ {
			if now += rng.Int64N(hour); rng.IntN(5) == 0 {
				now += rng.Int64N(100*hour) - 50*hour
			}
			planned, due := p.Advance(hourly, now)
			if due && (ran[planned] || planned != now/hour*hour) || !due && now/hour > highest/hour {
				t.Fatalf("seed %d: at %d, %d is due: %v", seed, now, planned, due)
			}
			if ran[planned], highest = true, max(highest, now); ran[p.Next(hourly)] || len(p.Used) > maxSpans {
				t.Fatalf("seed %d: %+v", seed, p)
			}
		}
	}
}

func TestExpire(t *testing.T) {
	a, b, c, d, users := Snapshot{"a", 9}, Snapshot{"b", 2}, Snapshot{"c", 3}, Snapshot{"d", 4}, Snapshot{"a", 1}
	for name, x := range map[string][2][]Snapshot{
		"oldest first, whatever the clock said": {{d, c, b, a}, {a, b}},
		"the new one failed":                    {{a, b, c}, nil},
		"missing ones do not count":             {{a, d}, nil},
		"a user's, with the same name":          {{users, b, c, d}, {b}},
	} {
		s := Schedule{Keep: 2, Made: []Snapshot{a, b, c}}
		s.BeginSnapshot(d)
		if got := s.Expire(x[0]); !slices.Equal(got, x[1]) {
			t.Errorf("%s: deletes %v, want %v", name, got, x[1])
		}
	}
}

// A schedule remembers a year of hourly snapshots within the 256 KiB of its record.
func TestExpireAfterAYear(t *testing.T) {
	const hours = 366 * 24
	s := Schedule{Keep: hours}
	var existing []Snapshot
	for i := range int64(hours + 2) {
		existing = append(existing, Snapshot{fmt.Sprint(strings.Repeat("long", 15), "-", i), 2e18 + i})
	}
	s.Made = slices.Clone(existing[:hours+1])
	s.BeginSnapshot(existing[hours+1])
	existing[0].Name = "a user's, with the same time"
	if got := s.Expire(existing); !slices.Equal(got, existing[1:2]) || len(wire.MustMarshal(s)) > 128<<10 {
		t.Errorf("deletes %v, in a record of %d bytes", got, len(wire.MustMarshal(s)))
	}
}

var sample = Schedule{When: "@daily", Zone: "UTC", User: "ana", Job: &queuestate.Submit{Launch: []byte{1}}, Digests: map[string][]byte{"env": {2}}, Volume: "home", Keep: 3,
	Progress: Progress{4, 5, []Span{{6, 7}}}, Requested: true, Last: Run{8, Failed, [16]byte{9}, 10, Snapshot{"s", 11}}, Skipped: 12, Problem: "p", Made: []Snapshot{{"m", 13}}}

func TestGolden(t *testing.T) {
	if want, err := os.ReadFile("testdata/schedule.cbor"); err != nil || !bytes.Equal(wire.MustMarshal(sample), want) {
		t.Errorf("the encoding has changed (read error: %v)", err)
	}
}

func FuzzSchedule(f *testing.F) {
	f.Add(wire.MustMarshal(sample))
	f.Fuzz(func(t *testing.T, b []byte) {
		var s Schedule
		if wire.Unmarshal(b, &s) == nil && len(s.Expire(s.Made)) >= max(len(s.Made), 1) {
			t.Error("no snapshot is kept")
		}
	})
}
