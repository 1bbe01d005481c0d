// Package cron parses crontab expressions and computes their planned times in a time zone. It reads no clock.
// All times are Unix seconds.
package cron

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
)

// maxText bounds an expression, in bytes. One that lists every value fits.
const maxText = 512

// Expr is an expression in a time zone. It has infinitely many planned times.
type Expr struct {
	minutes, hours, days, months, weekdays set

	either bool // a date needs to match only one of days and weekdays
	zone   *time.Location
}

// set has a bit for each value of a field.
type set uint64

func (s set) has(n int) bool { return s>>n&1 != 0 }

type field struct {
	name     string
	min, max int
	words    []string // for the values from min
}

var fields = [...]field{{"minute", 0, 59, nil}, {"hour", 0, 23, nil}, {"day of the month", 1, 31, nil},
	{"month", 1, 12, strings.Fields("january february march april may june july august september october november december")},
	{"day of the week", 0, 7, strings.Fields("sunday monday tuesday wednesday thursday friday saturday")}}

var shorthands = map[string]string{"@hourly": "0 * * * *", "@daily": "0 0 * * *", "@midnight": "0 0 * * *", "@weekly": "0 0 * * 0",
	"@monthly": "0 0 1 * *", "@yearly": "0 0 1 1 *", "@annually": "0 0 1 1 *"}

// Parse reads an expression as crontab(5) does. It refuses one that matches no date.
func Parse(text string, zone *time.Location) (*Expr, error) {
	e := &Expr{zone: zone}
	if err := e.parse(strings.ToLower(text)); err != nil {
		return nil, errs.E(errs.Invalid, "", "", "invalid time expression %.80q: %v", text, err)
	}
	return e, nil
}

func (e *Expr) parse(text string) error {
	if len(text) > maxText {
		return fmt.Errorf("it exceeds %d bytes", maxText)
	}
	if long, ok := shorthands[strings.TrimSpace(text)]; ok {
		text = long
	}
	words := strings.Fields(text)
	if len(words) != len(fields) {
		return fmt.Errorf("want five fields in quotes, 'MINUTE HOUR DAY MONTH WEEKDAY', or @hourly, @daily, @weekly, @monthly or @yearly")
	}
	for i, s := range []*set{&e.minutes, &e.hours, &e.days, &e.months, &e.weekdays} {
		for item := range strings.SplitSeq(words[i], ",") {
			if err := fields[i].add(s, item); err != nil {
				return fmt.Errorf("%s: %w", fields[i].name, err)
			}
		}
	}
	e.weekdays |= e.weekdays >> 7 // Sunday
	e.either = words[2][0] != '*' && words[4][0] != '*'
	if _, ok := e.firstMatch(0); !ok {
		return fmt.Errorf("no date matches it, so it would never run")
	}
	return nil
}

// add adds the values of *, N or N-M, each with an optional /STEP.
func (f *field) add(s *set, item string) (err error) {
	span, stepText, stepped := strings.Cut(item, "/")
	lo, hi, step := f.min, f.max, 1
	if size := hi - lo + 1; stepped {
		if step, err = strconv.Atoi(stepText); err != nil || step < 1 || step > size {
			return fmt.Errorf("want a step from 1 to %d, not %q", size, stepText)
		}
	}
	if from, to, ranged := strings.Cut(span, "-"); span != "*" {
		if lo, err = f.value(from); err == nil && ranged {
			hi, err = f.value(to)
		} else if !stepped {
			hi = lo
		}
		if err != nil {
			return err
		}
	}
	if hi == 0 && lo > 0 && f.words != nil { // as in sat-sun
		hi = f.max
	}
	if hi < lo {
		return fmt.Errorf("the range %s runs backwards; write %d-%d,%d-%d", span, lo, f.max, f.min, hi)
	}
	for n := lo; n <= hi; n += step {
		*s |= 1 << n
	}
	return nil
}

func (f *field) value(text string) (int, error) {
	if i := slices.IndexFunc(f.words, func(w string) bool { return len(text) >= 3 && strings.HasPrefix(w, text) }); i >= 0 {
		return f.min + i, nil
	}
	n, err := strconv.ParseUint(text, 10, 8)
	if err != nil || int(n) < f.min || int(n) > f.max {
		return 0, fmt.Errorf("want %d to %d, not %q", f.min, f.max, text)
	}
	return int(n), nil
}
