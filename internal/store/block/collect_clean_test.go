package block

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/store/segment"
)

// sizedDisk reports the free space that a test sets.
type sizedDisk struct {
	disk.FS
	free atomic.Uint64
}

func (d *sizedDisk) GetDiskUsage(string) (vfs.DiskUsage, error) {
	return vfs.DiskUsage{AvailBytes: d.free.Load(), TotalBytes: 100 << 30}, nil
}

// While blocks keep coming, a partly dead segment is not copied. Its space returns once they have stopped, or it is needed.
func TestCleaningWaitsForPuts(t *testing.T) {
	for name, then := range map[string]func(*cluster, *sizedDisk){
		"the puts stop": func(*cluster, *sizedDisk) { time.Sleep(defaultTimes.collect) },
		"the disk fills": func(c *cluster, d *sizedDisk) {
			d.free.Store(scarceBytes - 1)
			c.write(0, 99)
			time.Sleep(2 * defaultTimes.tick)
		},
		"a write lacks space": func(c *cluster, _ *sizedDisk) {
			c.write(0, 99)
			c.nodes[1].Collector.Reclaim(c.t.Context(), func() bool { return false })
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c, d := newCluster(t, 1), &sizedDisk{FS: disk.NewMem()}
				d.free.Store(10 << 30)
				store, err := segment.Open(segment.Config{Dir: "/blocks", FS: d})
				if err != nil {
					t.Fatal(err)
				}
				defer store.Close()
				n := c.nodes[1]
				n.store = store
				n.Store = c.client(n)
				defer c.run()()
				for i := range 20 {
					c.write(0, i)
					c.put(1, data(1000+i, 500_000)) // never referenced
				}
				for i := range int(2 * defaultTimes.later / (10 * time.Second)) {
					c.write(0, 100+i)
					time.Sleep(10 * time.Second)
				}
				if st := store.Stats(); st.Live > 1<<20 || st.Moved > 0 {
					t.Errorf("while blocks come: %+v", st)
				}
				if then(c, d); store.Stats().Disk > 1<<20 {
					t.Errorf("afterwards: %+v", store.Stats())
				}
			})
		})
	}
}
