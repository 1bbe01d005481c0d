package postcopy

import (
	"bytes"
	"encoding/binary"
	"maps"
	"testing"

	"golang.org/x/sys/unix"
	"pgregory.net/rapid"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/job/migrate/criu"
)

// paged returns where in the layout each page of spans is, by its address.
func paged(ss spans) map[uint64]uint64 {
	m := map[uint64]uint64{}
	for _, s := range ss {
		for i := uint64(0); i < s.size; i += pageSize {
			m[s.addr+i] = s.at + i
		}
	}
	return m
}

// TestSpans holds spans that are cut and moved against a model that knows each page.
func TestSpans(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		pages := func(least, most uint64) uint64 { return rapid.Uint64Range(least, most).Draw(t, "pages") * pageSize }
		var runs []criu.Run
		model := map[uint64]uint64{}
		for addr := pages(0, 5); addr < 100*pageSize; addr += pages(0, 5) {
			r := criu.Run{Addr: addr, Size: pages(1, 30)}
			for runs = append(runs, r); addr < r.Addr+r.Size; addr += pageSize {
				model[addr] = uint64(len(model)) * pageSize
			}
		}
		ss := newProcess(1, runs, nil).spans
		for range rapid.IntRange(1, 12).Draw(t, "steps") {
			from, to, size := pages(0, 130), pages(0, 130), pages(1, 40)
			moves := rapid.Bool().Draw(t, "moves") && (from+size <= to || to+size <= from)
			before, parents, was, touched := ss, paged(ss), maps.Clone(model), false
			for i := uint64(0); i < size; i += pageSize {
				at, has := was[from+i]
				touched = touched || has
				if delete(model, from+i); moves {
					if delete(model, to+i); has {
						model[to+i] = at
					}
				}
			}
			if ss = before.cut(from, size); moves {
				ss = before.move(from, to, size)
			}
			if !maps.Equal(paged(ss), model) || !maps.Equal(paged(before), parents) || before.touch(from, size) != touched {
				t.Fatalf("%v has become %v", before, ss)
			}
			for addr := uint64(0); addr < 180*pageSize; addr += pageSize {
				want, has := model[addr]
				if at, ok := ss.find(addr); at != want || ok != has {
					t.Fatalf("%#x is found at %d in %v", addr, at, ss)
				}
			}
			at, want := pages(0, 130), maps.Clone(model)
			maps.DeleteFunc(want, func(_, its uint64) bool { return its-at >= size })
			if got := ss.within(at, size); !maps.Equal(paged(got), want) {
				t.Fatalf("%d bytes at %d of %v are %v", size, at, ss, got)
			}
		}
	})
}

// TestChunks: each is filled by one process, and together they are all memory.
func TestChunks(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var procs []process
		var want, got uint64
		for pid, pages := range rapid.SliceOfN(rapid.Uint64Range(0, 100), 1, 5).Draw(t, "pages") {
			procs = append(procs, newProcess(pid, []criu.Run{{Addr: pageSize, Size: pages * pageSize}}[:min(pages, 1)], nil))
			want += pages * pageSize
		}
		l := lay(procs)
		for i := range l.chunks() {
			at, size := l.chunk(i)
			var parts spans
			for _, p := range l.procs {
				parts = append(parts, p.spans.within(at, chunkSize)...)
			}
			if got += size; len(parts) != 1 || parts[0].at != at || parts[0].size != size {
				t.Fatalf("chunk %d is %v", i, parts)
			}
		}
		if got != want || l.Size() != int64(want) {
			t.Fatalf("%d bytes in chunks, size %d, want %d", got, l.Size(), want)
		}
	})
}

func TestNoSuchChunk(t *testing.T) {
	if err := lay(nil).Serve(bytes.NewBuffer(make([]byte, 4)), nil); !errs.Has(err, errs.Invalid) {
		t.Fatal(err)
	}
}

// TestNewsOutOfOrder: one thread frees a place, another moves memory there and is heard first. No
// test can have the kernel do that when it likes, so the news comes from a pipe.
func TestNewsOutOfOrder(t *testing.T) {
	x, y, z, n := 10*pageSize, 20*pageSize, 30*pageSize, pageSize
	remap := func(from, to uint64) event { return event{eventRemap, [3]uint64{from, to, n}} }
	unmap := func(addr, size uint64) event { return event{eventUnmap, [3]uint64{addr, addr + size}} }
	for name, c := range map[string]struct {
		news []event
		want map[uint64]uint64
	}{
		"munmap":                {[]event{remap(y, x), unmap(x, n), unmap(y, n)}, map[uint64]uint64{x: n}},
		"mremap":                {[]event{remap(y, x), unmap(y, n), remap(x, z), unmap(x, n)}, map[uint64]uint64{x: n, z: 0}},
		"the end of an mremap":  {[]event{remap(x, z), remap(y, x), unmap(x, n), unmap(y, n)}, map[uint64]uint64{x: n, z: 0}},
		"an mremap without end": {[]event{remap(x, z), unmap(x, z-x)}, map[uint64]uint64{z: 0}},
	} {
		var p [2]int
		if err := unix.Pipe2(p[:], unix.O_NONBLOCK|unix.O_CLOEXEC); err != nil {
			t.Fatal(err)
		}
		for _, e := range c.news {
			b, _ := binary.Append([]byte{e.kind, 7: 0}, binary.NativeEndian, e.words)
			unix.Write(p[1], b)
		}
		s := &space{fd: uffd(p[0]), spans: spans{{x, 0, n}, {y, n, n}}, moved: map[[2]uint64]int{}}
		if err := (&Fetcher{chunks: make([]state, 1)}).hear(s); err != nil || !maps.Equal(paged(s.spans), c.want) {
			t.Errorf("%s: %v, %v", name, s.spans, err)
		}
		unix.Close(p[0])
		unix.Close(p[1])
	}
}
