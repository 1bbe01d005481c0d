package disk

import (
	"bytes"
	"io"
	"syscall"
	"testing"

	"github.com/unum-os/unum/internal/base/errs"
)

// Wherever Replace is cut off or fails, the file is the old or the new one, and
// the new one if that was acknowledged.
func TestReplaceIsAllOrNothing(t *testing.T) {
	load := func(d FS, path string) ([]byte, error) {
		f, err := d.Open(path)
		if err != nil {
			return nil, err
		}
		defer f.Close()
		return io.ReadAll(f)
	}
	old, young := bytes.Repeat([]byte("a"), 3000), bytes.Repeat([]byte("b"), 2000)
	for k := int64(1); ; k++ {
		for seed := range uint64(8) {
			for _, fail := range []error{nil, syscall.EIO, syscall.ENOSPC} {
				m := NewMem()
				if err := Replace(m, "/f", old); err != nil {
					t.Fatal(err)
				}
				var after *Mem
				w := NewFailing(m, Fault{At: k, Err: fail, Do: func() { after = m.Crash(seed) }})
				err := Replace(w, "/f", young)
				if w.Fired() == "" {
					if k < 5 {
						t.Fatalf("only %d changes", k)
					}
					return
				}
				if fail != nil && errs.ClassOf(err) != errs.ClassOf(fail) {
					t.Fatalf("%s: %v", w.Fired(), err)
				}
				if fail != nil { // the machine went on
					after = m.Crash(seed)
				}
				got, lerr := load(after, "/f")
				if lerr != nil || !bytes.Equal(got, old) && !bytes.Equal(got, young) {
					t.Fatalf("%s, seed %d, %v: %d bytes, %v", w.Fired(), seed, fail, len(got), lerr)
				}
				if err := Replace(after, "/f", young); err != nil {
					t.Fatal(err)
				}
				if got, err := load(after.Crash(seed), "/f"); err != nil || !bytes.Equal(got, young) {
					t.Fatalf("%s: said again: %d bytes, %v", w.Fired(), len(got), err)
				}
			}
		}
	}
}
