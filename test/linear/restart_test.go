package linear

import (
	"syscall"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/lab/memcluster"
)

// TestFirstWriteOfADaemon has a write waiting for a new daemon that knows nothing yet of the storage nodes' disks.
func TestFirstWriteOfADaemon(t *testing.T) {
	testenv.Declare(t, testenv.Quick, testenv.Files)
	t.Parallel()
	for name, cut := range map[string]time.Duration{"connected": 50 * time.Millisecond, "cut off": 30 * time.Second} {
		t.Run(name, func(t *testing.T) {
			memcluster.Test(t, func(t *testing.T) {
				s := &silence{Cluster: memcluster.Up(t, 4), t: t}
				last := s.Machines[3] // it has no vote, and so stores nothing yet
				f := s.open(last, "f", syscall.O_CREAT|syscall.O_WRONLY)
				s.must(f.Sync())
				last.KillDaemon()
				written := make(chan error)
				go func() { written <- f.Pwrite([]byte("new"), 0) }()
				time.AfterFunc(cut, last.Cut())
				last.Start()
				s.must(<-written)
				s.expect(s.Machines[0], "f", "new", 0, time.Minute)
			})
		})
	}
}
