package tuning

import (
	"context"
	"os"
	"runtime"
	"runtime/debug"
	"runtime/metrics"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/sys/cgroup"
)

const (
	// garbagePercent is how much garbage there may be, of what is in use, until it is collected. Half of
	// that are caches without pointers, which cost the collector nothing: with the usual 100 they
	// would take their place twice.
	garbagePercent = 50
	// A small heap may have garbageRoom bytes of garbage instead, up to garbageMost percent. Otherwise it would be
	// collected many times a second.
	garbageRoom = 64 << 20
	garbageMost = 200
	// trimEvery is how often there is looked for memory that was needed for a while only: trimFrom
	// bytes at least are given back, when less than trimBusy were used since.
	trimEvery = 10 * time.Second
	trimFrom  = 16 << 20
	trimBusy  = 8 << 20
)

// MachineMemory returns the bytes of memory of the machine or the daemon's container, or 0 if that is unknown.
func MachineMemory() uint64 {
	var info unix.Sysinfo_t
	if unix.Sysinfo(&info) != nil {
		return 0
	}
	total := uint64(info.Totalram) * uint64(info.Unit)
	if limit, ok := cgroup.Dir(cgroup.Mount()).Number("memory.max"); ok {
		return min(total, limit)
	}
	return total
}

// TrimMemory gives memory back to the machine when the work is done that needed it. The runtime keeps
// it for minutes.
func TrimMemory(ctx context.Context) error {
	if os.Getenv("GOGC") == "" {
		var wg sync.WaitGroup
		wg.Go(func() { paceCollector(ctx) })
		defer wg.Wait()
	}
	m := []metrics.Sample{{Name: "/memory/classes/heap/free:bytes"}, {Name: "/gc/heap/allocs:bytes"}, {Name: "/gc/heap/live:bytes"}, {Name: "/memory/classes/heap/objects:bytes"}}
	for before := uint64(0); ; {
		clock.Sleep(ctx, trimEvery)
		if ctx.Err() != nil {
			return nil
		}
		metrics.Read(m)
		free, used, live, all := m[0].Value.Uint64(), m[1].Value.Uint64(), m[2].Value.Uint64(), m[3].Value.Uint64()
		if garbage := all - min(all, live); free+garbage >= trimFrom && used-before < trimBusy {
			debug.FreeOSMemory()
		}
		before = used
	}
}

// paceCollector adapts the allowance for garbage to the live heap after each collection, until ctx ends.
func paceCollector(ctx context.Context) {
	defer debug.SetGCPercent(debug.SetGCPercent(garbagePercent))
	live := []metrics.Sample{{Name: "/gc/heap/live:bytes"}}
	for percent := garbagePercent; ; {
		collected := make(chan struct{})
		runtime.AddCleanup(new(*int), func(c chan struct{}) { close(c) }, collected)
		select {
		case <-ctx.Done():
			return
		case <-collected:
		}
		metrics.Read(live)
		tenths := 10 * garbageRoom / max(live[0].Value.Uint64(), 1) // coarse, because each change stops the world
		if next := int(min(max(10*tenths, garbagePercent), garbageMost)); next != percent {
			percent = next
			debug.SetGCPercent(percent)
		}
	}
}
