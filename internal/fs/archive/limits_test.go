package archive

import (
	"bytes"
	"fmt"
	"io"
	"math"
	"runtime"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
)

func liveHeap() int64 {
	var m runtime.MemStats
	runtime.GC()
	runtime.ReadMemStats(&m)
	return int64(m.HeapAlloc)
}

// onWrite passes each write to a function.
type onWrite func([]byte)

func (f onWrite) Write(b []byte) (int, error) { f(b); return len(b), nil }

func TestDeepTree(t *testing.T) {
	w, dir := newWorld(t), vol.Root()
	for range 520 {
		dir = w.op(meta.Op{Kind: meta.OpCreate, Parent: dir, Name: strings.Repeat("d", 255), Mode: unix.S_IFDIR | 0o755})
	}
	w.op(meta.Op{Kind: meta.OpCreate, Parent: dir, Name: "leaf", Mode: unix.S_IFREG})
	w.op(meta.Op{Kind: meta.OpCreate, Parent: vol.Root(), Name: "sibling", Mode: unix.S_IFREG})
	src, deep, before := w.source(), w.snapshot("deep"), liveHeap()
	send := func() (files string, err error) {
		err = Send(t.Context(), onWrite(func(b []byte) {
			for _, name := range []string{"leaf", "sibling"} {
				if !bytes.Contains(b, []byte(name)) {
					continue
				}
				files += name + " "
				if held := liveHeap() - before; held > 16<<20 { // the ancestors' paths have 33 MiB
					t.Errorf("the sender holds %d bytes at %s", held, name)
				}
			}
		}), src, deep, nil)
		return files, err
	}
	if files, err := send(); err != nil || files != "leaf sibling " {
		t.Errorf("sent %q: %v", files, err)
	}
	src.Shallow = true
	if _, err := send(); !errs.Has(err, errs.TooLong) {
		t.Errorf("a shallow source: %v", err)
	}
	omitted := 0
	src.Omit = func(string) { omitted++ }
	if files, err := send(); err != nil || files != "sibling " || omitted != 1 {
		t.Errorf("sent %q and omitted %d: %v", files, omitted, err)
	}
	if err := Send(t.Context(), io.Discard, src, w.snapshot("later"), &deep); !errs.Has(err, errs.Invalid) {
		t.Errorf("an increment with omissions: %v", err)
	}
}

// The reader accepts the earliest time, and many changed links with long targets.
func TestExtremeAttributes(t *testing.T) {
	w := newWorld(t)
	var files []ids.Inode
	for i := range 1500 { // their steps are small but for the targets
		file := w.op(meta.Op{Kind: meta.OpCreate, Parent: vol.Root(), Name: fmt.Sprint(i), Mode: unix.S_IFLNK | 0o777, Target: strings.Repeat("t", 4000)})
		files = append(files, file)
	}
	one := w.snapshot("one")
	for _, file := range files {
		w.op(meta.Op{Kind: meta.OpSetAttr, Ino: file, Mask: meta.SetMtime, Mtime: math.MinInt64})
	}
	two := w.snapshot("two")
	for _, since := range []*meta.Snapshot{nil, &one} {
		in := NewReader(bytes.NewReader(w.send(two, since)))
		if _, err := in.Next(); err != nil {
			t.Fatal(err)
		}
		if err := in.Skip(); err != nil {
			t.Errorf("since %v: %v", since, err)
		}
	}
}
