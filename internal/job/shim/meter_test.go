package shim

import (
	"context"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/job/ringbuf"
)

// TestMeterResumes: what the program reads after a move that has failed is told too, or its caller would send no more.
func TestMeterResumes(t *testing.T) {
	set, files, err := ringbuf.New()
	if err != nil {
		t.Fatal(err)
	}
	defer set.Close()
	defer ringbuf.Close(files)
	theirs, mine, err := pipe(true)
	if err != nil {
		t.Fatal(err)
	}
	defer unix.Close(theirs)
	defer mine.Close()
	m := &meter{pipe: mine, ring: set.Rings[0]}
	held, hold := context.WithCancel(t.Context())
	hold()
	if n, err := m.resume(held).Write([]byte("data")); n != 4 || err == nil || m.ring.Used() != 0 {
		t.Fatalf("%d written, %d used: %v", n, m.ring.Used(), err)
	}
	go unix.Read(theirs, make([]byte, 4))
	if m.resume(t.Context()); m.ring.Used() != 4 {
		t.Errorf("%d used", m.ring.Used())
	}
}
