package main

import (
	"errors"
	"fmt"
	"io"
	"math"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"syscall"
)

const metricsURL = "http://127.0.0.1:7401/metrics"

// number returns the number after a label at the start of a line.
func (b *bench) number(text []byte, label string) float64 {
	m := regexp.MustCompile(`(?m)^` + label + `\s+(\S+)`).FindSubmatch(text)
	if m == nil {
		b.err = errors.Join(b.err, fmt.Errorf("the daemon does not report %s", label))
		return 0
	}
	n, err := strconv.ParseFloat(string(m[1]), 64)
	b.err = errors.Join(b.err, err)
	return n
}

// metric returns a metric of this lab node's daemon.
func (b *bench) metric(name string) float64 {
	var text []byte
	r, err := http.Get(metricsURL)
	if err == nil {
		defer r.Body.Close()
		text, err = io.ReadAll(r.Body)
	}
	b.err = errors.Join(b.err, err)
	return b.number(text, name)
}

// peakMiB returns the largest peak resident size among this lab node's Unum processes.
func (b *bench) peakMiB() (peak float64) {
	paths, _ := filepath.Glob("/proc/[0-9]*/status") // the pattern is valid
	for _, p := range paths {
		if text, err := os.ReadFile(p); err == nil && strings.HasPrefix(string(text), "Name:\tunum") {
			peak = max(peak, b.number(text, "VmHWM:")/1024)
		}
	}
	if peak == 0 {
		b.err = errors.Join(b.err, errors.New("no daemon is running"))
	}
	return peak
}

// requests counts the FUSE requests of a repeated stat, by root and by an ordinary user.
func (b *bench) requests() {
	b.countRequests("requests")
	b.untimed(func(string) error { return syscall.Seteuid(nobodyID) })
	b.countRequests("requests-user")
}

func (b *bench) countRequests(workload string) {
	const total = "unum_fusefs_requests_total"
	b.untimed(in("listed", statAll))
	before := b.metric(total)
	b.untimed(in("listed", statAll))
	b.report(workload, (b.metric(total)-before)/files)
}

// grow creates files under a new daemon, and reports its memory and how its CPU time grows.
func (b *bench) grow(total int) {
	cpu := func() float64 {
		b.rest()
		return b.metric("process_cpu_seconds_total")
	}
	began := cpu()
	var tenth float64
	for n := files; n <= total; n += files {
		b.untimed(in(strconv.Itoa(n), func(d string) error { return errors.Join(os.Mkdir(d, 0o755), createAll(d, 1024, b.seed)) }))
		switch n {
		case 20_000:
			tenth = cpu() - began
		case 200_000:
			used := cpu() - began
			b.report("cpu", used)
			b.report("cpu-growth", used/tenth)
			b.report("memory", b.peakMiB())
		case 1_000_000:
			b.rest()
			b.report("memory-million", b.peakMiB())
		}
	}
}

// largestSince returns an upper bound of what a histogram has observed between two metrics pages: the lowest bucket that
// has grown as much as the last one. Without observations it returns +Inf, which meets no goal.
func largestSince(before, after []byte, histogram string) float64 {
	bucket := regexp.MustCompile(`(?m)^` + histogram + `_bucket\{le="(\S+)"\} (\S+)`)
	growth := map[float64]float64{}
	for sign, page := range map[float64][]byte{-1: before, 1: after} {
		for _, m := range bucket.FindAllStringSubmatch(string(page), -1) {
			pair := numbers(m[1] + " " + m[2])
			growth[pair[0]] += sign * pair[1]
		}
	}
	largest := math.Inf(1)
	for bound, n := range growth {
		if n > 0 && n == growth[math.Inf(1)] {
			largest = min(largest, bound)
		}
	}
	return largest
}
