package slurmopt

import (
	"fmt"
	"regexp"
	"strings"
	"time"

	"github.com/unum-os/unum/internal/base/units"
	"github.com/unum-os/unum/internal/job/jobopt"
)

// day is the length of a day in a relative time.
const day = 24 * time.Hour

// ParseDuration reads a time limit: what jobopt.ParseClock does. The result is 0 for no limit,
// which is written 0, -1, infinite or unlimited.
func ParseDuration(text string) (time.Duration, error) {
	switch strings.ToLower(text) {
	case "-1", "infinite", "unlimited":
		return 0, nil
	}
	return jobopt.ParseClock(text)
}

// ParseMemory reads a size such as 4G, 10gb or 300, and returns bytes. A number without a unit counts MiB.
func ParseMemory(text string) (int64, error) {
	if m := regexp.MustCompile(`^(?i)\d+(?:\.\d+)?([KMGT](?:i?B)?)?$`).FindStringSubmatch(text); m != nil {
		withUnit := text
		if m[1] == "" {
			withUnit += "M"
		}
		if size, err := units.ParseSize(withUnit); err == nil {
			return int64(size), nil
		}
	}
	return 0, fmt.Errorf("%q: want a size such as 500M or 4G; a number alone means MiB", text)
}
