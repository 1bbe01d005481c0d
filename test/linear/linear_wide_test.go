package linear

import (
	"bytes"
	endian "encoding/binary"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/test/harness"
)

// A wide register is one word in the middle of its own part of a large file. A write fills a random range around it, so
// that its data travels inline, in the log entry or as blocks, and splits earlier extents. A read fetches only that word.
const (
	linWides     = 2
	linWideReach = 3 << 20 // the longest write
)

func linWide(i int) string { return fmt.Sprintf("rw@%d", (2*i+1)*linWideReach) }

// linWideWrite returns the write that gives a wide register a value, which also decides the range.
func linWideWrite(r linRegister, v uint64) (data []byte, offset int64) {
	rng := rand.New(rand.NewPCG(v, 3))
	words := 4 << 10 / 8
	switch n := rng.IntN(32); {
	case n == 0:
		words = linWideReach / 8
	case n < 12:
		words = (40<<10 + rng.IntN(472<<10)) / 8
	}
	return bytes.Repeat(endian.LittleEndian.AppendUint64(nil, v), words), r.offset - 8*int64(rng.IntN(words))
}

// linPutWide writes a wide register.
func linPutWide(r linRegister, v uint64, sync bool) error {
	b, offset := linWideWrite(r, v)
	return linOpen(r.path, unix.O_CREAT|unix.O_WRONLY, func(fd int) error {
		n, err := unix.Pwrite(fd, b, offset)
		if err == nil && n != len(b) {
			err = unix.EMSGSIZE
		}
		if err != nil || !sync {
			return os.NewSyscallError("write", err)
		}
		if err = unix.Fsync(fd); err == nil {
			err = unix.Fsync(fd) // with nothing to wait for
		}
		return os.NewSyscallError("fsync", err)
	})
}

// attractLeader makes a follower the main writer until it leads. The workers stand still for most of that time, because
// their own commits could outweigh it.
func (s *recStorm) attractLeader() {
	s.t.Helper()
	leader, _ := s.calm()
	writer := s.choose(&recFault{few: 1, leader: -1}, leader)[0]
	w, began := s.c.StartSyncingWriter(writer, "/unum/linear/busy"), time.Now()
	rivals := slices.DeleteFunc(slices.Clone(s.nodes), func(n string) bool { return n == writer })
	signal := func(sig syscall.Signal, then time.Duration) {
		for _, n := range rivals {
			harness.SignalMarked(s.t, s.mark(n), sig)
		}
		time.Sleep(then) // the load's pace
	}
	harness.Until(s.t, writer+" leads", recMends, func() bool {
		signal(syscall.SIGSTOP, 600*time.Millisecond)
		signal(syscall.SIGCONT, 100*time.Millisecond)
		now, _ := s.rec.leader()
		return now == writer
	})
	w.Stop()
	s.t.Logf("the leader moved from %s to its writer %s after %.1f s", leader, writer, time.Since(began).Seconds())
}
