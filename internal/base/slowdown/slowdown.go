// Package slowdown stretches the timeouts of labs and tests on slow machines, such as emulated ones.
// The daemon's timers never use it, and neither do the durations that a test asserts.
package slowdown

import (
	"bytes"
	"os"
	"strconv"
	"sync"
	"time"
)

const (
	// emulated is the default factor on a processor that QEMU emulates, where programs take 4 to 11 times as long.
	// The timeouts already have a margin for busy machines.
	emulated = 5
	// largest bounds the factor, so that no timeout overflows.
	largest = 1000
)

var factor = sync.OnceValue(func() int {
	cpuinfo, _ := os.ReadFile("/proc/cpuinfo") // without it, the processor counts as real
	return chooseFactor(os.Getenv("UNUM_SLOWDOWN"), cpuinfo)
})

// chooseFactor ignores a setting that is not a whole number in range.
func chooseFactor(setting string, cpuinfo []byte) int {
	if n, err := strconv.Atoi(setting); err == nil && n >= 1 && n <= largest {
		return n
	}
	if bytes.Contains(cpuinfo, []byte("QEMU TCG CPU")) {
		return emulated
	}
	return 1
}

// Timeout multiplies a timeout by UNUM_SLOWDOWN. The default is 5 on an emulated processor, and otherwise 1.
func Timeout(d time.Duration) time.Duration { return d * time.Duration(factor()) }
