package node

import (
	"errors"
	"fmt"
	"syscall"
	"testing"

	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/member/datadir"
)

// A node that has left forgets that it was one. The power fails at each change of
// that, or the change fails: the directory is then a node's, whole, which can
// leave again, or none's, in which a cluster is founded if somebody wants it; and so
// again.
func TestForgetIsCutAtEveryChange(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Cluster)
	t.Parallel()
	m := newDisk()
	cfg := onDisk(t, m)
	if err := Found(cfg); err != nil {
		t.Fatal(err)
	}
	if err := life(cfg, hasTokens(nil)); err != nil { // the first start makes blocks and databases
		t.Fatal(err)
	}
	whole, none := 0, 0
	// after checks what is left on d.
	after := func(d *disk.Mem, seed uint64, what string) {
		t.Helper()
		for i := range uint64(2) {
			cfg.FS = d
			is, err := cfg.dir().Has(datadir.FileNode)
			if err != nil {
				t.Fatalf("%s: %v", what, err)
			}
			if is {
				whole++
				opens(t, cfg, what)
			} else {
				none++
			}
			again := d.Clone() // what a person may do next
			cfg.FS = again
			if is {
				err = cfg.dir().Forget()
			}
			if err == nil {
				err = Found(cfg)
				if !errors.Is(err, ErrLeft) {
					t.Fatalf("%s: a cluster is founded unasked: %v", what, err)
				}
				err = again.Remove(cfg.dir().Join(datadir.FileHasLeft)) // as the error says
			}
			if err == nil {
				err = Found(cfg)
			}
			if err != nil {
				t.Fatalf("%s: founded again: %v", what, err)
			}
			opens(t, cfg, what+", founded again")
			// Or the same ends in the middle once more.
			w := disk.NewFailing(d, disk.Fault{At: 1 + int64(seed%3), Do: func() { again = d.Crash(seed + i) }})
			if cfg.FS = w; is {
				_ = cfg.dir().Forget() // it is cut off
			}
			if w.Fired() == "" {
				again = d.Crash(seed + i)
			}
			d = again
		}
	}
	k, crashes, failures := int64(1), 0, 0
	for ; ; k++ {
		d := m.Clone()
		var cut *disk.Mem
		w := disk.NewFailing(d, disk.Fault{At: k, Do: func() { cut = d.Crash(uint64(k)) }})
		cfg.FS = w
		if err := cfg.dir().Forget(); err != nil {
			t.Fatal(err)
		}
		if cut == nil {
			break
		}
		crashes++
		after(cut, uint64(k), fmt.Sprintf("crash at change %d, %s", k, w.Fired()))
		for _, once := range []bool{true, false} {
			d := m.Clone()
			w := disk.NewFailing(d, disk.Fault{At: k, Once: once, Err: syscall.EIO})
			cfg.FS = w
			err := cfg.dir().Forget()
			what := fmt.Sprintf("change %d fails (once: %v), %s", k, once, w.Fired())
			if !errs.Has(err, errs.IO) {
				t.Fatalf("%s: %v", what, err)
			}
			failures++
			after(d.Clone(), uint64(k), what+", killed")
			after(d.Crash(uint64(k)), uint64(k), what+", crash")
		}
	}
	t.Logf("%d changes, %d crashes, %d failures; the directory was a node's %d times, none's %d times", k-1, crashes, failures, whole, none)
	if whole == 0 || none == 0 {
		t.Error("too little")
	}
}
