package logs

import (
	"bytes"
	"fmt"
	"io"
	"os"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/testenv"
)

// open returns a directory, also as a descriptor.
func open(t *testing.T) (string, int) {
	t.Helper()
	dir := t.TempDir()
	fd, err := unix.Open(dir, unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { unix.Close(fd) })
	return dir, fd
}

// all reads until nothing more is there.
func all(t *testing.T, r *Reader) (text string, gone int64) {
	t.Helper()
	var b strings.Builder
	buf := make([]byte, 1000)
	for {
		n, g, err := r.Read(buf)
		b.Write(buf[:n])
		gone += g
		if err == io.EOF {
			return b.String(), gone
		}
		if err != nil {
			t.Fatal(err)
		}
	}
}

// TestBound: of what is written without end the last lines are kept, whole, and no more than
// is allowed. Who follows it from the beginning has everything once.
func TestBound(t *testing.T) {
	dir, fd := open(t)
	const most = 2 << 20
	w := NewWriter(fd, "out", Bound{Most: most})
	follows := NewReader(dir, "out", 0)
	defer follows.Close()
	var wrote, heard strings.Builder
	for i := 0; wrote.Len() < 5*most; i++ {
		line := fmt.Sprintf("line %d %s\n", i, strings.Repeat("x", i%5000))
		wrote.WriteString(line)
		w.Write([]byte(line))
		if i%20 == 0 {
			text, gone := all(t, follows)
			if heard.WriteString(text); gone != 0 {
				t.Fatalf("%d bytes have gone from under who follows", gone)
			}
		}
		if size := Size(dir); size > most {
			t.Fatalf("%d bytes are kept", size)
		}
	}
	text, _ := all(t, follows)
	if heard.WriteString(text); heard.String() != wrote.String() {
		t.Error("who follows has something else")
	}
	late := NewReader(dir, "out", 0)
	defer late.Close()
	text, gone := all(t, late)
	if !strings.HasPrefix(text, "line ") || !strings.HasSuffix(wrote.String(), text) || gone+int64(len(text)) != int64(wrote.Len()) || len(text) < most/2 {
		t.Errorf("%d bytes are read, %d gone, beginning with %.20q", len(text), gone, text)
	}
	if end, err := late.End(); err != nil || end != int64(wrote.Len()) {
		t.Errorf("it ends at %d, %v", end, err)
	}
	// Whoever has seen a part goes on there.
	again := NewReader(dir, "out", int64(wrote.Len()-10))
	defer again.Close()
	if text, gone := all(t, again); gone != 0 || text != wrote.String()[wrote.Len()-10:] {
		t.Errorf("%q, %d gone", text, gone)
	}
}

// TestLongLine: what has no lines is bounded too.
func TestLongLine(t *testing.T) {
	dir, fd := open(t)
	w := NewWriter(fd, "err", Bound{Most: 1 << 20})
	for range 100 {
		w.Write(bytes.Repeat([]byte{0}, 64<<10))
	}
	if size := Size(dir); size > 1<<20 {
		t.Errorf("%d bytes are kept", size)
	}
}

// TestShort: where the disk is short of space what is kept makes room, but for the last lines.
func TestShort(t *testing.T) {
	dir, fd := open(t)
	w := NewWriter(fd, "out", Bound{Most: 4 << 20})
	line := []byte(strings.Repeat("y", 999) + "\n")
	for range 3000 {
		w.Write(line)
	}
	full := Size(dir)
	w.bound.Spare = 1 << 62
	for range 3000 {
		w.Write(line)
		if size := Size(dir); size > full || size < leastPiece {
			t.Fatalf("%d bytes are kept, %d when space became short", size, full)
		}
	}
	if size := Size(dir); size > 3*leastPiece || size < leastPiece/2 {
		t.Errorf("%d bytes are kept", size)
	}
}

// TestPace: who prints without end is held back.
func TestPace(t *testing.T) {
	_, fd := open(t)
	w := NewWriter(fd, "out", Bound{Most: 1 << 20})
	began := time.Now()
	for range (burst + rate/2) / leastPiece {
		w.Write(make([]byte, leastPiece))
	}
	if took := time.Since(began); took < 400*time.Millisecond {
		t.Errorf("it took %v", took)
	}
}

// TestFull: on a full disk the last lines are kept, with the very last, whoever has filled it.
func TestFull(t *testing.T) {
	testenv.Root(t, "to mount")
	const size = 400 << 10
	dir := t.TempDir()
	if err := unix.Mount("tmpfs", dir, "tmpfs", 0, fmt.Sprintf("size=%d", size)); err != nil {
		t.Fatal(err)
	}
	defer unix.Unmount(dir, unix.MNT_DETACH)
	fd, err := unix.Open(dir, unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer unix.Close(fd)
	w := NewWriter(fd, "out", Bound{Most: 1 << 30})
	var wrote strings.Builder
	put := func(lines int) {
		for range lines {
			line := fmt.Sprintf("line %0100d\n", wrote.Len())
			wrote.WriteString(line)
			w.Write([]byte(line))
		}
	}
	kept := func(least int) {
		t.Helper()
		r := NewReader(dir, "out", 0)
		defer r.Close()
		if text, gone := all(t, r); !strings.HasSuffix(wrote.String(), text) || len(text) < least || gone+int64(len(text)) != int64(wrote.Len()) {
			t.Errorf("%d bytes are kept of %d, %d gone: ...%q", len(text), wrote.Len(), gone, text[max(0, len(text)-200):])
		}
	}
	put(600)
	if err := os.WriteFile(dir+"/other", make([]byte, size), 0o600); err == nil {
		t.Fatal("the disk is not full")
	}
	put(100)
	kept(lastLines / 2)
	put(10_000)
	kept(lastLines / 2)
}

// TestOne: a single file, as all output was kept once, is read as ever.
func TestOne(t *testing.T) {
	dir, _ := open(t)
	if err := os.WriteFile(dir+"/out", []byte("a\nb\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	r := NewReader(dir, "out", 2)
	defer r.Close()
	if text, gone := all(t, r); text != "b\n" || gone != 0 {
		t.Errorf("%q, %d gone", text, gone)
	}
}

// TestGoesOn: writers that take turns at a stream, as on the nodes to which a job moves, leave what
// one would have left, also when its first pieces have gone.
func TestGoesOn(t *testing.T) {
	bound := Bound{Most: 8 * leastPiece}
	oneDir, oneFD := open(t)
	dir, fd := open(t)
	NewWriter(fd, "err", bound).Write([]byte("of another stream\n"))
	one, w := NewWriter(oneFD, "out", bound), NewWriter(fd, "out", bound)
	for i := range 400 {
		if i%37 == 0 {
			unix.Close(w.f)
			w = NewWriter(fd, "out", bound)
		}
		line := fmt.Appendf(nil, "line %d %s\n", i, strings.Repeat("x", i*17))
		one.Write(line)
		w.Write(line)
	}
	a, b := NewReader(oneDir, "out", 0), NewReader(dir, "out", 0)
	defer a.Close()
	defer b.Close()
	want, wantGone := all(t, a)
	if got, gone := all(t, b); got != want || gone != wantGone || gone == 0 {
		t.Errorf("%d bytes are kept and %d gone, want %d and %d", len(got), gone, len(want), wantGone)
	}
	if err := os.WriteFile(dir+"/out.x", nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if names, err := Pieces(dir); err != nil || len(names) != len(one.from)+1 {
		t.Errorf("the pieces are %v, %v", names, err)
	}
}
