package client

import (
	"fmt"
	"math/rand/v2"
	"syscall"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/kv"
)

func processorTime() time.Duration {
	var u syscall.Rusage
	syscall.Getrusage(syscall.RUSAGE_SELF, &u)
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}

// BenchmarkOverwrite overwrites random extents and syncs after every 16, with a real client, leader and state machine.
// It reports the processor time of the whole process, and the metadata that another node's first read fetches. Blocks
// are kept in memory, so the extents have only 256 bytes. Run it with -benchtime 50000x.
func BenchmarkOverwrite(b *testing.B) {
	for _, extents := range []int{1000, 1_000_000} {
		b.Run(fmt.Sprint(extents, "-extents"), func(b *testing.B) {
			w, r := newWorld(b), rand.New(rand.NewPCG(1, 0))
			im := w.newImage("image", extents, 256, 0)
			c := w.client(1)
			fh := w.open(c, im.ino)
			w.ok(c.Fallocate(w.ctx, who, im.ino, fh, 0, 256<<20, 0)) // the leader folds only files of some size
			w.wantExtents(c, im, 0, 1)
			w.caughtUp(c, im.ino) // once for each lease
			db := w.host.State()
			w.ok(db.Flush())
			for db.Metrics().Compact.NumInProgress > 0 { // these belong to the creation
				time.Sleep(100 * time.Millisecond)
			}
			began, keys := processorTime(), kv.KeysRead()
			for n := 1; b.Loop(); n++ {
				if w.write(c, im.ino, fh, uint64(r.IntN(extents)*im.each), randomBytes(r, im.each)); n%16 == 0 {
					w.ok(c.Fsync(w.ctx, who, im.ino, fh, false))
				}
			}
			b.ReportMetric(float64((processorTime()-began).Microseconds())/float64(b.N), "cpu-µs/op")
			b.ReportMetric(float64(kv.KeysRead()-keys)/float64(b.N), "keys/op")

			reader, m := w.meteredClient(2)
			_, err := reader.Lookup(w.ctx, who, ids.RootInode, "image")
			w.ok(err)
			_, err = reader.Read(w.ctx, who, im.ino, 0, uint64(extents/2*im.each), make([]byte, 4096))
			w.ok(err)
			b.ReportMetric(float64(m.bytes.Load()), "first-read-B")
		})
	}
}
