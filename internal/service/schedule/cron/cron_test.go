package cron

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"
	_ "time/tzdata"
)

func mustParse(t *testing.T, text, zone string) *Expr {
	t.Helper()
	loc, err := time.LoadLocation(zone)
	if err != nil {
		t.Fatal(err)
	}
	e, err := Parse(text, loc)
	if err != nil {
		t.Fatal(err)
	}
	return e
}

func TestNext(t *testing.T) {
	const layout = "06-01-02T15:04Z0700"
	for _, c := range [][3]string{ // the first time is the start
		{"30 2 * * *", "Europe/Berlin", "27-03-27T02:30+0100 27-03-28T03:00+0200 27-03-29T02:30+0200"},
		{"30 2 * * *", "Europe/Berlin", "27-10-30T02:30+0200 27-10-31T02:30+0200 27-11-01T02:30+0100"},
		{"30 * * * *", "Europe/Berlin", "27-10-31T01:30+0200 27-10-31T02:30+0200 27-10-31T02:30+0100"},
		{"15 2 * * *", "Australia/Lord_Howe", "27-10-02T02:15+1030 27-10-03T02:30+1100 27-10-04T02:15+1100"},
		{" @Daily\n", "America/Sao_Paulo", "18-11-03T00:00-0300 18-11-04T01:00-0200 18-11-05T00:00-0200"},
		{"@daily", "Europe/Berlin", "40-12-30T00:00+0100 40-12-31T00:00+0100 41-01-01T00:00+0100 41-01-02T00:00+0100"},
		{"00\t09 * * 7", "UTC", "27-01-01T00:00Z 27-01-03T09:00Z 27-01-10T09:00Z"},
		{"0 0 * JAN Saturday-sun", "UTC", "27-01-01T00:00Z 27-01-02T00:00Z 27-01-03T00:00Z 27-01-09T00:00Z"},
		{"0 0 13 * fri", "UTC", "27-01-01T00:00Z 27-01-08T00:00Z 27-01-13T00:00Z 27-01-15T00:00Z"},
		{"0 0 */2 * fri", "UTC", "27-01-01T00:00Z 27-01-15T00:00Z 27-01-29T00:00Z"},
		{"5/30,7 0-9/8 * * *", "UTC", "27-01-01T00:05Z 27-01-01T00:07Z 27-01-01T00:35Z 27-01-01T08:05Z"},
		{"0 0 29 2 *", "Europe/Berlin", "28-02-29T00:00+0100 32-02-29T00:00+0100"},
	} {
		e, times := mustParse(t, c[0], c[1]), strings.Fields(c[2])
		at, _ := time.Parse(layout, times[0])
		for _, want := range times[1:] {
			if at = time.Unix(e.Next(at.Unix()), 0).In(e.zone); at.Format(layout) != want {
				t.Errorf("%q in %s: got %s, want %s", c[0], c[1], at.Format(layout), want)
			}
		}
	}
}

func TestRefusals(t *testing.T) {
	for text, want := range map[string]string{"": "five", "@reboot": "five", "0 0 3 * * *": "five", "0 0 30 2 *": "never", "0 0 31 apr,jun *": "never",
		"60 * * * *": "minute", "0 24 * * *": "hour", "0 0 0 * *": "day of the month", "0 0 * ju *": "month", "0 0 * * 8": "day of the week",
		"*/0 * * * *": "step", "*/90 * * * *": "step", "1,,2 * * * *": "minute", "0 22-2 * * *": "22-23,0-2"} {
		if _, err := Parse(text, time.UTC); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: %v, want %q", text, err, want)
		}
	}
}

// watchClock is the model: it reads the zone's clock every minute, and runs for each matching time that is newly reached.
// With interval, it runs whenever the clock shows a matching time.
func watchClock(e *Expr, from, to int64, interval bool) (runs []int64) {
	reached := from + e.offset(from)
	for at := from + 60; at <= to; at += 60 {
		shown := at + e.offset(at)
		if interval {
			reached = shown - 60
		}
		for reached < shown {
			if reached += 60; e.minutes.has(int(reached/60%60)) && e.hours.has(int(reached/3600%24)) {
				runs = append(runs, at)
			}
		}
	}
	return slices.Compact(runs)
}

func TestEveryChangeOfTheClocks(t *testing.T) {
	const day = 86400
	rng, shifts := rand.New(rand.NewPCG(1, 2)), map[int64]bool{}
	for zone := range strings.FieldsSeq(`Europe/Berlin Europe/Dublin America/New_York America/St_Johns America/Havana America/Santiago America/Caracas
		Australia/Lord_Howe Pacific/Chatham Pacific/Apia Antarctica/Troll Africa/Casablanca Asia/Tehran Asia/Pyongyang`) {
		z := mustParse(t, "@daily", zone)
		for at := int64(40 * 365 * day); at < 72*365*day; at += day { // about 2010 to 2041
			shift := z.offset(at+day) - z.offset(at)
			if shift == 0 {
				continue
			}
			shifts[shift/60] = true
			minute, hour := rng.IntN(12)*5, (23+rng.IntN(5))%24
			for text, interval := range map[string]bool{fmt.Sprint(minute, hour): false, fmt.Sprint("*/20 4,", hour): false,
				fmt.Sprint(minute, " *"): shift%3600 == 0, "*/30 *": true} {
				e, _ := Parse(text+" * * *", z.zone)
				last := at - day/4
				for _, want := range watchClock(e, last, at+day+day/4, interval) {
					if between := last + rng.Int64N(want-last); e.Next(last) != want || e.Next(between) != want || e.Next(want-1) != want {
						t.Fatalf("%q in %s: after %d or %d, got %d and %d, want %d", text, zone, last, between, e.Next(last), e.Next(between), want)
					}
					last = want
				}
				if got, _ := e.Latest(at-day, at+day+day/4); got != last {
					t.Fatalf("%q in %s: the latest is %d, want %d", text, zone, got, last)
				}
			}
		}
	}
	for _, minutes := range []int64{30, -30, 60, -60, 120, -120, 1440} {
		if !shifts[minutes] {
			t.Errorf("no shift of %d minutes was tested", minutes)
		}
	}
}

func FuzzParse(f *testing.F) {
	zone, _ := time.LoadLocation("Australia/Lord_Howe")
	f.Add("1-9/2,30 2 29 feb */7", uint32(4e9))
	f.Fuzz(func(t *testing.T, text string, after uint32) {
		if e, err := Parse(text, zone); err == nil {
			if next := e.Next(int64(after)); next <= int64(after) || next%60 != 0 || e.Next(next-1) != next {
				t.Errorf("the next time is %d", next)
			}
		}
	})
}
