package disks

import (
	"fmt"
	"syscall"
	"testing"
	"testing/synctest"

	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/store/segment"
)

// A write waits for one extra disk, however slow the others are, and for the primary disk only if it has no choice.
func TestMirror(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newMachine(t, "/a", "/b")
		primary, err := segment.Open(segment.Config{Dir: "/data/blocks", FS: m})
		must(t, err)
		s, err := Open(primary, m.cfg)
		must(t, err)
		defer s.Close()
		f := s.Mirror(m, "file")
		expect := func(want string) {
			t.Helper()
			synctest.Wait()
			if copies, err := f.Read(); fmt.Sprintf("%s", copies) != want || err != nil {
				t.Errorf("the copies are %s, want %s: %v", copies, want, err)
			}
		}
		expect("[]")
		must(t, f.Write([]byte("1")))
		expect("[1 1 1]")

		resume := make(chan struct{})
		hang := func() { <-resume }
		m.fault(disk.Fault{Kinds: disk.OpWrite, Do: hang})
		must(t, f.Write([]byte("2")))
		expect("[2 1 2]")
		resume <- struct{}{}
		expect("[2 2 2]")

		s.members[2].takeOut(syscall.EIO)
		m.fault(disk.Fault{Kinds: disk.OpWrite, Do: hang})
		done := make(chan error, 1)
		go func() { done <- f.Write([]byte("3")) }()
		if expect("[3 2]"); len(done) > 0 {
			t.Error("the primary disk was enough")
		}
		resume <- struct{}{}
		must(t, <-done)

		m.fault(disk.Fault{Kinds: disk.OpCreate | disk.OpOpen, Err: syscall.ENOSPC})
		must(t, f.Write([]byte("4")))
		m.Set(disk.Fault{})
		expect("[4 3]")
	})
}
