package multiraft

import (
	"runtime"
	"syscall"
	"testing"
	"time"
)

// BenchmarkSleepingGroups measures three hosts with 10,000 groups each, in processor time and heap for one host. The
// databases are in memory, and count towards the heap. Run it with -benchtime 1000x.
func BenchmarkSleepingGroups(b *testing.B) {
	cpu := func(f func()) float64 { // seconds
		var before, after syscall.Rusage
		syscall.Getrusage(syscall.RUSAGE_SELF, &before)
		f()
		syscall.Getrusage(syscall.RUSAGE_SELF, &after)
		return time.Duration(after.Utime.Nano() + after.Stime.Nano() - before.Utime.Nano() - before.Stime.Nano()).Seconds()
	}
	var d *dorm
	create := cpu(func() { d = newDorm(b, 10_000) }) / 3
	var m runtime.MemStats
	runtime.GC()
	runtime.ReadMemStats(&m)
	idle := cpu(func() {
		for b.Loop() {
			d.pass(1)
		}
	}) / 3
	b.ReportMetric(100*idle/(float64(b.N)*DefaultTick.Seconds()), "idle-%core")
	b.ReportMetric(float64(m.HeapAlloc)/3/(1<<20), "heap-MiB")
	b.ReportMetric(create, "create-s")
	d.stop(3)
	b.ReportMetric(cpu(func() {
		d.boot(3, nil)
		open(b, d.hosts[3].h)
		d.until(100, d.asleep)
	}), "restart-s")
	d.stop(1)
	began := d.ticks
	b.ReportMetric(cpu(func() { d.until(1000, func() bool { return d.led(d.groups) == len(d.groups) }) })/2, "failover-cpu-s")
	b.ReportMetric(float64(d.ticks-began)*DefaultTick.Seconds(), "failover-s")
}
