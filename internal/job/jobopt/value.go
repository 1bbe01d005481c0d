package jobopt

import (
	"errors"
	"fmt"
	"math"
	"strconv"
	"strings"
	"time"

	"github.com/unum-os/unum/internal/base/patience"
	"github.com/unum-os/unum/internal/base/units"
)

// kind is the syntax of a value. The zero kind is any text, which the only command that has the option may parse further.
type kind uint8

const (
	cpus     kind = iota + 1 // Number
	count                    // Count
	size                     // Bytes
	duration                 // Duration
	outage                   // Patience
	list                     // Items, separated by commas
	pair                     // one of Items, as KEY=VALUE
	pairs                    // Items, as KEY=VALUE
)

const (
	// maxNumber bounds CPUs and counts, so that their products cannot overflow.
	maxNumber = 1_000_000
	// leastLikelyBytes is the smallest amount of memory that somebody plausibly gives in bytes.
	leastLikelyBytes = 1 << 20

	// day is the largest unit of a duration.
	day = 24 * time.Hour
	// MaxDuration bounds the result of ParseClock, so that it can be added to the present without overflow.
	MaxDuration = 100 * 365 * day
)

// Value is one use of an option. Besides Name and Text, only the field for the option's syntax is set.
type Value struct {
	Name    string // Option.Name, however it was spelled
	Text    string // as typed
	Warning string // for the user, if the text probably does not mean what they think

	On       bool // of a switch
	Number   float64
	Count    int
	Bytes    uint64
	Duration time.Duration
	Patience patience.Choice
	Items    []string
}

// Parse reads a value for a command that has the option. A switch that was given alone has the text "true". The error
// continues a sentence that begins with the option's name.
func (o *Option) Parse(c Command, text string) (v Value, err error) {
	v = Value{Name: o.Name, Text: text}
	switch {
	case o.Value == "":
		v.On, err = parseSwitch(text)
		return v, err
	case o.cleared&c != 0 && (text == "" || o.isZero(text)):
		return v, nil
	case text == "": // probably a shell variable that is not set
		return v, errors.New("needs a value")
	}
	switch o.kind {
	case cpus:
		if v.Number, err = strconv.ParseFloat(text, 64); err != nil || !(v.Number > 0 && v.Number < maxNumber) {
			err = fmt.Errorf("%q: want a number of processors", text)
		}
	case count:
		if v.Count, err = strconv.Atoi(text); err != nil || v.Count < 0 || v.Count > maxNumber {
			err = fmt.Errorf("%q: want a whole number from 0 to %d", text, maxNumber)
		}
	case size:
		if c&queued != 0 {
			v.Bytes, err = ParseMemory(text)
		} else if v.Bytes, err = units.ParsePositiveSize(text); err == nil && v.Bytes < leastLikelyBytes && isNumber(strings.TrimSpace(text)) {
			v.Warning = fmt.Sprintf("--%s %s means %[2]s bytes; write %[2]sM for MiB or %[2]sG for GiB", o.Name, strings.TrimSpace(text))
		}
	case duration:
		v.Duration, err = ParseDuration(text)
	case outage:
		v.Patience, err = patience.Parse(text)
	case list:
		v.Items = strings.Split(text, ",")
	case pair:
		v.Items, err = checkPairs([]string{text})
	case pairs:
		v.Items, err = checkPairs(strings.Split(text, ","))
	}
	return v, err
}

func (o *Option) isZero(text string) bool {
	switch o.kind {
	case cpus:
		n, err := strconv.ParseFloat(text, 64)
		return err == nil && n == 0
	case size:
		n, err := units.ParseSize(text)
		return err == nil && n == 0
	case duration:
		d, err := units.ParseDuration(text)
		return err == nil && d == 0
	}
	return false
}

func parseSwitch(text string) (bool, error) {
	switch strings.ToLower(text) {
	case "true", "t", "1", "yes", "on", "always":
		return true, nil
	case "false", "f", "0", "no", "off", "never":
		return false, nil
	}
	return false, fmt.Errorf("%q: want true or false, or no value", text)
}

func checkPairs(items []string) ([]string, error) {
	for _, item := range items {
		if strings.IndexByte(item, '=') < 1 {
			return nil, fmt.Errorf("%q: want KEY=VALUE", item)
		}
	}
	return items, nil
}

func isNumber(text string) bool { return text != "" && strings.Trim(text, "0123456789.") == "" }

// ParseMemory reads the memory of a queued job. A number alone is bytes to unum run and MiB to Slurm, so it is refused.
func ParseMemory(text string) (uint64, error) {
	if text = strings.TrimSpace(text); isNumber(text) {
		return 0, fmt.Errorf("%q has no unit; write %sM for MiB or %sG for GiB", text, text, text)
	}
	return units.ParsePositiveSize(text)
}

// ParseDuration reads a duration such as 90m, 2d12h, 1:30:00 or 2-12. It refuses the forms that people read in two ways.
func ParseDuration(text string) (d time.Duration, err error) {
	a, b, _ := strings.Cut(text, ":")
	days, rest, hasDays := strings.Cut(text, "d")
	switch {
	case isNumber(text):
		return 0, fmt.Errorf("%q has no unit; write %sm for minutes, as Slurm reads it, or %ss for seconds", text, text, text)
	case isNumber(a) && isNumber(b):
		return 0, fmt.Errorf("%q is ambiguous; write %sm%ss, as Slurm reads it, or %sh%sm", text, a, b, a, b)
	case strings.Trim(text, "0123456789:-") == "":
		d, err = ParseClock(text)
	case hasDays && isNumber(days) && !strings.ContainsAny(rest, "+-"):
		var more time.Duration
		if d, err = units.ParseDuration(days + "h"); rest != "" && err == nil {
			more, err = units.ParseDuration(rest)
		}
		if d > (math.MaxInt64-more)/24 {
			err = errors.New("overflow")
		}
		d = 24*d + more
	default:
		d, err = units.ParseDuration(text)
	}
	if err != nil || d <= 0 {
		return 0, fmt.Errorf("%q: want a duration above 0, such as 90s, 1h30m, 2d, 1:30:00 or 2-12 (days-hours)", text)
	}
	return d, nil
}

// ParseClock reads Slurm's forms of a duration: M, M:S, H:M:S, D-H, D-H:M or D-H:M:S. A field may exceed its usual range,
// as in 0-00:600:00.
func ParseClock(text string) (time.Duration, error) {
	fields := strings.Split(text, ":")
	scale := []time.Duration{time.Minute, time.Second}
	if days, hours, ok := strings.Cut(fields[0], "-"); ok {
		fields = append([]string{days, hours}, fields[1:]...)
		scale = []time.Duration{day, time.Hour, time.Minute, time.Second}
	} else if len(fields) > len(scale) {
		scale = []time.Duration{time.Hour, time.Minute, time.Second}
	}
	var sum time.Duration
	for i, f := range fields {
		n, err := strconv.ParseUint(f, 10, 64)
		if err != nil || i >= len(scale) {
			return 0, fmt.Errorf("%q: want MINUTES, MINUTES:SECONDS, HOURS:MINUTES:SECONDS or DAYS-HOURS[:MINUTES[:SECONDS]]", text)
		}
		if n > uint64((MaxDuration-sum)/scale[i]) {
			return 0, fmt.Errorf("%q is more than 100 years", text)
		}
		sum += time.Duration(n) * scale[i]
	}
	return sum, nil
}
