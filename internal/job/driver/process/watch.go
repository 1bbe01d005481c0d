package process

import (
	"errors"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/backoff"
	"github.com/unum-os/unum/internal/job/driver"
	unified "github.com/unum-os/unum/internal/sys/cgroup"
)

// The pause between two looks at a task doubles, so that a short job is seen and a long one costs little.
const (
	firstLook = 20 * time.Millisecond // before the first look; a job that ends sooner costs nothing
	lookEvery = time.Second           // the longest pause
	// guardEvery is the longest pause under a memory limit of cgroup v1, where the kernel kills only one process.
	guardEvery = 200 * time.Millisecond
)

// memoryUse is what has been seen of a task's memory, in bytes.
type memoryUse struct {
	before uint64 // anonymous and shared memory that the group held before the program started
	peak   uint64 // the most anonymous and shared memory, including before
	mapped uint64 // the most of mapped files

	kills    uint64    // the number of processes that were killed for lack of memory
	lastKill time.Time // when kills was last seen to grow
}

// watched reports whether the task's memory is sampled. That would slow down a short attached command.
func (t *task) watched() bool { return t.dir != "" || t.isLimited() }

// noteBaseline records the memory that is not the program's. It is called before the program starts.
func (t *task) noteBaseline() {
	if !t.watched() {
		return
	}
	if dir := t.cg.with(unified.Dir.HasMemory); dir != "" {
		t.memory.before = dir.Memory().Held
	}
}

// watch samples the task's memory and ends the task if it has exceeded its limit, until stop returns.
func (t *task) watch() (stop func()) {
	if !t.watched() {
		return func() {}
	}
	quit, done := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(done)
		_, cg := t.parts()
		dir, guard := cg.with(unified.Dir.HasMemory), cg.memoryLimited()
		longest, warned := lookEvery, false
		if guard && !dir.Has(oomGroupFile) {
			longest = guardEvery
		}
		for pauses := backoff.New(firstLook, longest); ; {
			select {
			case <-time.After(pauses.Next()):
			case <-quit:
				return
			}
			if err := t.escapeLimits(); err != nil && !warned && err != errNotRunning && !errors.Is(err, unix.ESRCH) {
				warned = true
				t.d.cfg.Log.Warn("cannot move shim out of its job's limits", "job", t.id, "err", err)
			}
			if dir != "" {
				t.memory.sample(dir)
			}
			if guard && !t.isSpared() && dir.OverLimit() { // the shim stays, to deliver the output and the exit status
				_ = signalAll(t.programPIDs(), unix.SIGKILL) // the next look tries again
			}
		}
	}()
	return func() {
		close(quit)
		<-done
	}
}

// Spare implements driver.Batch.
func (t *task) Spare() {
	t.control.Lock() // separate may be setting the file
	defer t.control.Unlock()
	t.mu.Lock()
	defer t.mu.Unlock()
	t.spared = true
	if path := t.cg.file(oomGroupFile); path != "" {
		_ = os.WriteFile(path, []byte("0"), 0) // the kernel ends the whole task otherwise
	}
}

func (t *task) isSpared() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.spared
}

// OverLimit implements driver.Migratable.
func (t *task) OverLimit() bool {
	_, cg := t.parts()
	return cg.with(unified.Dir.OverLimit) != ""
}

func (u *memoryUse) sample(dir unified.Dir) {
	m := dir.Memory()
	u.peak, u.mapped = max(u.peak, m.Held), max(u.mapped, m.Mapped)
	if n := dir.OOMKills(); n > u.kills {
		u.kills, u.lastKill = n, time.Now()
	}
}

// exit returns the result of a task that has ended with status, which may be nil. No watch is running.
func (t *task) exit(status *driver.Status) driver.Exit {
	_, cg := t.parts()
	exit := driver.Exit{Status: status, Starved: cg.starved()}
	if !t.watched() {
		return exit
	}
	exit.Starved = exit.Starved || status == nil && cg.ofShim().starved() // otherwise only a CRIU has died there
	// The shim reports the largest resident set of any one process. That misses no spike between two samples,
	// but includes mapped files, even those that other groups have cached.
	var reported uint64
	if status != nil {
		reported = uint64(max(status.Peak, 0))
	}
	u := &t.memory
	if dir := cg.with(unified.Dir.HasMemory); dir != "" {
		u.sample(dir) // files in tmpfs outlive the program
		if u.kills > 0 {
			exit.SinceKill = time.Since(u.lastKill)
		}
		if most, ok := dir.Watermark(); ok {
			reported = min(reported, most)
		}
		if exit.OverLimit = dir.OverLimit(); exit.OverLimit {
			limit, _ := dir.MemoryLimit()
			u.peak = max(u.peak, limit)
		}
	}
	exit.Peak = int64(max(u.peak-min(u.peak, u.before), reported-min(reported, u.mapped)))
	return exit
}
