package slurmopt

import (
	"cmp"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/unum-os/unum/internal/job/jobopt"
)

// ParseTime reads a point in time, in the location of now:
//
//   - now, now+90 (seconds), now-2days; the units are seconds, minutes, hours, days and weeks, or a prefix of one
//   - a date: YYYY-MM-DD, MM/DD[/YY], MM.DD[.YY], MMDD[YY], today or tomorrow
//   - a time of day: HH:MM[:SS] with an optional AM or PM, midnight, noon, elevenses, fika or teatime
//   - a date and a time of day, separated by T, a dash or a blank
//
// A date alone means its beginning. A time of day alone, or a date without a year, means the next such time; with past
// it means the one of the current day or year, as in sacct.
func ParseTime(text string, now time.Time, past bool) (time.Time, error) {
	s := strings.ToLower(strings.Join(strings.Fields(text), " "))
	t, ok := time.Time{}, false
	if offset, relative := strings.CutPrefix(s, "now"); relative {
		t, ok = fromNow(strings.ReplaceAll(offset, " ", ""), now)
	} else if len(s) <= maxTimeText {
		t, ok = absolute(s, now, past)
	}
	if !ok {
		return time.Time{}, fmt.Errorf("%q: want a time such as 16:00, tomorrow, now+2hours or 2030-01-20T12:34", text)
	}
	return t, nil
}

// maxTimeText bounds the bytes of a date with a time of day, whose every split is tried.
const maxTimeText = 40

func fromNow(offset string, now time.Time) (time.Time, bool) {
	if offset == "" {
		return now, true
	}
	unit := strings.TrimLeft(offset[1:], "0123456789")
	n, err := strconv.ParseInt(strings.TrimSuffix(offset, unit), 10, 64)
	if err != nil || offset[0] != '+' && offset[0] != '-' {
		return time.Time{}, false
	}
	for name, d := range map[string]time.Duration{"seconds": time.Second, "minutes": time.Minute, "hours": time.Hour, "days": day, "weeks": 7 * day} {
		if most := int64(jobopt.MaxDuration / d); strings.HasPrefix(name, cmp.Or(unit, "s")) && -most <= n && n <= most {
			return now.Add(time.Duration(n) * d), true
		}
	}
	return time.Time{}, false
}

func absolute(s string, now time.Time, past bool) (time.Time, bool) {
	if c, ok := timeOfDay(s); ok {
		t := at(now, c, now.Location())
		if !past && t.Before(now) {
			t = at(now.AddDate(0, 0, 1), c, now.Location())
		}
		return t, true
	}
	if d, ok := date(s, now, past); ok {
		return at(d, time.Time{}, now.Location()), true
	}
	for i := range len(s) {
		if strings.IndexByte("t- ", s[i]) < 0 {
			continue
		}
		if d, ok := date(s[:i], now, past); ok {
			c, ok := timeOfDay(s[i+1:])
			return at(d, c, now.Location()), ok
		}
	}
	return time.Time{}, false
}

// at combines the date of d with the time of day of c.
func at(d, c time.Time, loc *time.Location) time.Time {
	return time.Date(d.Year(), d.Month(), d.Day(), c.Hour(), c.Minute(), c.Second(), 0, loc)
}

func timeOfDay(s string) (time.Time, bool) {
	named := map[string]string{"midnight": "0:00", "elevenses": "11:00", "noon": "12:00", "fika": "15:00", "teatime": "16:00"}
	return parseAny(cmp.Or(named[s], s), "15:04", "15:04:05", "3:04pm", "3:04 pm", "3:04:05pm", "3:04:05 pm", "3pm", "3 pm")
}

func date(s string, now time.Time, past bool) (time.Time, bool) {
	switch s {
	case "today":
		return now, true
	case "tomorrow":
		return now.AddDate(0, 0, 1), true
	}
	if d, ok := parseAny(s, "2006-1-2", "1/2/06", "1.2.06", "010206"); ok {
		return d, true
	}
	d, ok := parseAny(s, "1/2", "1.2", "0102")
	year := now.Year()
	if !past && (d.Month() < now.Month() || d.Month() == now.Month() && d.Day() < now.Day()) {
		year++
	}
	dated := time.Date(year, d.Month(), d.Day(), 0, 0, 0, 0, time.UTC)
	return dated, ok && dated.Day() == d.Day() // that year may have no 29 February
}

func parseAny(s string, layouts ...string) (time.Time, bool) {
	for _, layout := range layouts {
		if t, err := time.Parse(layout, s); err == nil {
			return t, true
		}
	}
	return time.Time{}, false
}
