package fusefs

import (
	"bytes"
	"slices"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
)

// next is m as the next process finds it.
func (m *Memory) next(t *testing.T) *Memory {
	t.Helper()
	fd, err := unix.FcntlInt(uintptr(m.fd), unix.F_DUPFD_CLOEXEC, 3)
	if err != nil {
		t.Fatal(err)
	}
	n, err := inheritMemory(fd)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := n.Close(); err != nil {
			t.Error(err)
		}
	})
	return n
}

func newTestMemory(t *testing.T) *Memory {
	t.Helper()
	m, err := NewMemory()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := m.Close(); err != nil {
			t.Error(err)
		}
	})
	return m
}

func TestSlotsOutliveTheProcess(t *testing.T) {
	m := newTestMemory(t)
	a, b, c := m.Take(7, 1), m.Take(8, 2, 3), m.Take(9)
	m.Free(b)
	c[4].Store(5)
	n := m.next(t)
	var got [][3]uint64
	for s := range n.Slots() {
		got = append(got, [3]uint64{s[0].Load(), s[1].Load(), s[4].Load()})
	}
	if want := [][3]uint64{{7, 1, 0}, {9, 0, 5}}; !slices.Equal(got, want) {
		t.Errorf("%v, want %v", got, want)
	}
	if d := n.Take(10); d[2].Load() != 0 || b[0].Load() != 10 {
		t.Error("what was free is not used first, or not clean")
	}
	if a[0].Load() != 7 {
		t.Error("a slot in use was given away")
	}
}

// An entry is there from its mark on, until it is dropped; and the next process knows
// of each that was noted before its mark what became of it.
func TestLogOutlivesTheProcess(t *testing.T) {
	m := newTestMemory(t)
	l, other := m.Log(0), m.Log(1)
	add := func(l *Log, c byte, n int) (at uint64, done func()) {
		b, at, done := l.Add(n)
		if len(b) < n {
			t.Fatalf("%d bytes, want %d", len(b), n)
		}
		copy(b, bytes.Repeat([]byte{c}, n))
		return at, done
	}
	dropped, done := add(l, 'a', 100)
	done()
	cut := l.Cut()
	for range 5 { // more than a segment
		_, done = add(l, 'b', 1<<20)
		done()
	}
	l.Drop(cut)()
	marked, done := add(l, 'c', 3)
	done()
	unmarked, _ := add(l, 'd', 30)
	_, done = add(l, 'e', 5)
	done()
	_, done = add(other, 'o', 8)
	done()

	n := m.next(t)
	k := n.Log(0)
	var got []byte
	for _, e := range k.Entries() {
		got = append(got, e[0])
	}
	if string(got) != "bbbbbce" || k.Size() != l.Size() {
		t.Errorf("%q, %d bytes, want %d", got, k.Size(), l.Size())
	}
	if !n.Has(dropped) || !n.Has(marked) || n.Has(unmarked) {
		t.Error("it does not know what was done")
	}
	k.Drop(k.Cut())()
	if k.Size() != 0 || n.Log(1).Size() == 0 {
		t.Error("not dropped, or another's")
	}
	if _, at, _ := k.Add(8); at>>32 <= unmarked>>32 {
		t.Error("a place comes again")
	}
}

// What did not fit is not missing in silence: nobody goes on from there, until it would
// have been dropped. Nor does anybody for ever if none who tries lasts.
func TestWhoMayTakeMemoryUp(t *testing.T) {
	m := newTestMemory(t)
	try := func() error {
		n, err := m.Copy()
		if err != nil {
			return err
		}
		return n.Close()
	}
	l := m.Log(0)
	if b, _, done := l.Add(segmentSize); b != nil {
		t.Error("too large, and taken")
	} else {
		done()
	}
	if err := try(); !errs.Has(err, errs.NoSpace) {
		t.Errorf("something is missing, and: %v", err)
	}
	if l.Drop(l.Cut())(); try() != nil {
		t.Errorf("nothing is missing, and: %v", try())
	}
	m.head[headHeirs].Store(maxHeirs)
	if err := try(); !errs.Has(err, errs.Corrupt) {
		t.Errorf("taken up too often, and: %v", err)
	}
	if m.lasts(); try() != nil {
		t.Errorf("one lasted, and: %v", try())
	}
	m.head[headFormat].Add(1)
	if err := try(); !errs.Has(err, errs.NotSupported) {
		t.Errorf("another format, and: %v", err)
	}
}
