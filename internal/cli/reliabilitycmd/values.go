package reliabilitycmd

import (
	"errors"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"

	"github.com/unum-os/unum/internal/base/units"
	"github.com/unum-os/unum/internal/member/catalog"
	"github.com/unum-os/unum/internal/store/erasure"
	"github.com/unum-os/unum/internal/store/reliability"
)

// maxRate bounds a rate, in events a year. The model needs failures to be rare.
const maxRate = 1000

// rate is a flag for events a year.
type rate struct {
	value *float64
	rare  bool // a bare 2 probably means 2%
}

func (rate) Type() string { return "RATE" }

func (r rate) String() string {
	if r.rare {
		return percent(*r.value)
	}
	return fmt.Sprintf("%.10g", *r.value)
}

func percent(x float64) string { return fmt.Sprintf("%.10g%%", 100*x) }

func (r rate) Set(text string) error {
	number, isPercent := strings.CutSuffix(strings.TrimSpace(text), "%")
	x, err := strconv.ParseFloat(strings.TrimSpace(number), 64)
	if isPercent {
		x /= 100
	}
	switch {
	case strings.Contains(text, ","):
		return errors.New("write decimals with a point, as in 1.5%")
	case err != nil || math.IsNaN(x):
		return errors.New("want events a year, such as 2% or 0.02")
	case math.Signbit(x) || x > maxRate:
		return fmt.Errorf("want 0 to %d events a year", maxRate)
	case r.rare && !isPercent && x >= 1:
		return fmt.Errorf("this is ambiguous: write %v%%, or %s for %[1]v a year", x, percent(x))
	}
	*r.value = x
	return nil
}

// speed is a flag for bytes a second.
type speed uint64

func (speed) Type() string { return "SPEED" }

func (s speed) String() string { return strconv.FormatUint(uint64(s), 10) }

func (s *speed) Set(text string) error {
	size := strings.TrimSpace(strings.TrimSuffix(strings.TrimSpace(text), "/s"))
	n, err := units.ParsePositiveSize(size)
	if err != nil || n < 1<<10 || strings.HasSuffix(size, "b") { // Mb/s would be bits
		return errors.New("want bytes a second, at least 1KiB/s, such as 50MiB/s")
	}
	*s = speed(n)
	return nil
}

// layouts is a flag that collects layouts.
type layouts []reliability.Layout

func (layouts) Type() string { return "LAYOUT" }

func (ls layouts) String() string { return strings.Trim(fmt.Sprint([]reliability.Layout(ls)), "[]") }

func (ls *layouts) Set(text string) error {
	l, err := parseLayout(text)
	if err == nil && !slices.Contains(*ls, l) {
		*ls = append(*ls, l)
	}
	return err
}

// parseLayout reads 4+2, 3 or "3 copies".
func parseLayout(text string) (reliability.Layout, error) {
	if text = strings.TrimSpace(text); strings.Contains(text, "+") {
		l, err := erasure.ParseLayout(text)
		return reliability.Layout{Data: l.K, Width: l.Width()}, err
	}
	n, err := strconv.Atoi(strings.TrimSpace(strings.TrimSuffix(strings.TrimSuffix(text, "copies"), "copy")))
	if err != nil || n < 1 || n > catalog.MaxCopies {
		return reliability.Layout{}, fmt.Errorf("want a number of copies from 1 to %d, or K+M such as 4+2", catalog.MaxCopies)
	}
	return reliability.Copies(n), nil
}
