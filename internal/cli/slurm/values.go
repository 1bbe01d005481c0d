package slurm

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/unum-os/unum/internal/cluster/queuestate"
	"github.com/unum-os/unum/internal/control/api"
)

const timeLayout = "2006-01-02T15:04:05"

func number[N int | int32 | int64 | uint32 | uint64](n N) string {
	return strconv.FormatInt(int64(n), 10)
}

// longDuration writes [D-]HH:MM:SS.
func longDuration(d time.Duration) string {
	s := int64(max(d, 0) / time.Second)
	clock := fmt.Sprintf("%02d:%02d:%02d", s/3600%24, s/60%60, s%60)
	if days := s / (24 * 3600); days > 0 {
		return number(days) + "-" + clock
	}
	return clock
}

// shortDuration writes M:SS, H:MM:SS or D-HH:MM:SS.
func shortDuration(d time.Duration) string {
	if d < time.Second { // as for every pending job, which can be many
		return "0:00"
	}
	return strings.TrimPrefix(strings.TrimPrefix(longDuration(d), "00:"), "0")
}

// cpuDuration writes MM:SS.mmm below an hour, and otherwise [D-]HH:MM:SS.
func cpuDuration(d time.Duration) string {
	if d <= 0 || d >= time.Hour {
		return longDuration(d)
	}
	return fmt.Sprintf("%s.%03d", strings.TrimPrefix(longDuration(d), "00:"), d.Milliseconds()%1000)
}

func timeText(t *timestamppb.Timestamp, missing string) string {
	if t == nil {
		return missing
	}
	return t.AsTime().Local().Format(timeLayout)
}

// memoryText writes bytes in the largest unit that holds a multiple of one half, and at least in MiB.
func memoryText(bytes int64) string {
	if bytes == 0 {
		return "0"
	}
	n, units := (bytes+1<<20-1)>>20, "MGT"
	for n%1024 == 0 && len(units) > 1 {
		n, units = n/1024, units[1:]
	}
	if n > 1024 && n%512 == 0 && len(units) > 1 {
		return number(n/1024) + ".50" + units[1:2]
	}
	return number(n) + units[:1]
}

const (
	// sizeUnits are Slurm's multiples of a byte, in rising order.
	sizeUnits = "KMGTP"
	// unconverted stands for the unit in which Slurm stores a size.
	unconverted = '-'
)

func parseUnit(text string) (rune, error) {
	if unit := strings.TrimSuffix(strings.ToUpper(text), "B"); len(unit) == 1 && strings.Contains(sizeUnits, unit) {
		return rune(unit[0]), nil
	}
	return 0, fmt.Errorf("invalid unit %q: want K, M, G, T or P", text)
}

// sizeText writes bytes in one of sizeUnits, with two decimals unless the number is whole.
func sizeText(bytes int64, unit rune) string {
	scale := int64(1) << (10 * (1 + strings.IndexRune(sizeUnits, unit)))
	if bytes%scale == 0 {
		return number(bytes/scale) + string(unit)
	}
	return fmt.Sprintf("%.2f%c", float64(bytes)/float64(scale), unit)
}

// wholeCPUs rounds up, because Slurm has no fractions of a processor.
func wholeCPUs(a *api.Amount) int64 {
	return (a.GetMilliCpus() + int64(queuestate.CPU) - 1) / int64(queuestate.CPU)
}

// limitText writes a duration, or none if it is 0.
func limitText(d *durationpb.Duration, format func(time.Duration) string, none string) string {
	if d.AsDuration() == 0 {
		return none
	}
	return format(d.AsDuration())
}

// countText writes a number, or none if it is 0.
func countText(n uint32, none string) string {
	if n == 0 {
		return none
	}
	return number(n)
}

func flagText(set bool) string {
	if set {
		return "1"
	}
	return "0"
}

func listText(items []string, none string) string { return cmp.Or(strings.Join(items, ","), none) }

// resourcesText writes named resources as in "gpu:a100:2,tape:1".
func resourcesText(a *api.Amount, missing string) string {
	counts := maps.Clone(a.GetResources())
	for name := range a.GetResources() {
		if strings.HasPrefix(name, queuestate.GPU+":") { // they count as plain GPUs too
			delete(counts, queuestate.GPU)
		}
	}
	return countsText(counts, missing)
}

func countsText(counts map[string]uint32, missing string) string {
	var items []string
	for _, name := range slices.Sorted(maps.Keys(counts)) {
		items = append(items, name+":"+number(counts[name]))
	}
	return listText(items, missing)
}
