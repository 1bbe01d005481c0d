package cron

import "time"

// A local time is what a zone's clocks show, counted in seconds as if it were UTC.

// searchYears bounds the search for a date, in years. February 29 has the same weekday again after at most 40.
const searchYears = 41

// firstMatch returns the first matching local time that is not before from.
func (e *Expr) firstMatch(from int64) (int64, bool) {
	t := time.Unix(from+59, 0).UTC().Truncate(time.Minute)
	for end := t.AddDate(searchYears, 0, 0); t.Before(end); {
		step := time.Minute
		switch day, weekday := e.days.has(t.Day()), e.weekdays.has(int(t.Weekday())); {
		case !e.months.has(int(t.Month())), !day && !weekday, day != weekday && !e.either:
			step = 24 * time.Hour
		case !e.hours.has(t.Hour()):
			step = time.Hour
		case e.minutes.has(t.Minute()):
			return t.Unix(), true
		}
		t = t.Truncate(step).Add(step)
	}
	return 0, false
}

// unaffected reports whether shifting the clocks by so many seconds leaves the intervals between runs as they are.
func (e *Expr) unaffected(shift int64) bool {
	by := int(max(shift, -shift) / 60)
	for m := range 60 {
		if e.minutes.has(m) != e.minutes.has((m+by)%60) {
			return false
		}
	}
	return e.hours == 1<<24-1
}

func (e *Expr) offset(at int64) int64 {
	_, seconds := time.Unix(at, 0).In(e.zone).Zone()
	return int64(seconds)
}

// Next returns the first planned time after the given one.
//
// A matching local time is planned for the first instant at which the zone's clocks reach or pass it. A time that a
// change of the clocks skips thus runs at the change, and one that it repeats runs only the first time. An expression
// that the change does not affect, such as an hourly one, keeps its interval instead.
func (e *Expr) Next(after int64) int64 {
	for at := after + 1; ; { // one round for each period with a constant offset
		begin, end := time.Unix(at, 0).In(e.zone).ZoneBounds()
		offset, before := e.offset(at), e.offset(begin.Unix()-1)
		from := at + offset
		if reached := begin.Unix() + before; !e.unaffected(offset-before) && (at == begin.Unix() || from < reached) {
			from = reached
		}
		local, _ := e.firstMatch(from)
		// On the last day of a leap year, ZoneBounds can return an end that has passed.
		next, until := max(local-offset, at), end.Unix()
		if until <= at {
			until = at + 3600
		}
		if end.IsZero() || next < until {
			return next
		}
		at = until
	}
}

// Latest returns the last planned time after the first argument and not after the second, if there is one.
func (e *Expr) Latest(after, until int64) (int64, bool) {
	if e.Next(after) > until {
		return 0, false
	}
	hi := until
	for hi-after > 1 { // the result is in (after, hi]
		if mid := after + (hi-after)/2; e.Next(mid) <= until {
			after = mid
		} else {
			hi = mid
		}
	}
	return hi, true
}
