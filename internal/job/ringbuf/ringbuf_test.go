package ringbuf

import (
	"bytes"
	"context"
	"io"
	"math/rand/v2"
	"os"
	"runtime"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// pair is a keeper and how it comes to a daemon, when the one before is closed.
func pair(t *testing.T) (keeper *Set, join func() *Set) {
	t.Helper()
	make := func() (*Set, []*os.File) {
		d, files, err := New()
		if err != nil {
			t.Fatal(err)
		}
		return d, files
	}
	d, files := make()
	d.Close()
	keeper, err := Open(files)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(keeper.Close)
	return keeper, func() *Set {
		d, files := make()
		if err := keeper.Move(files); err != nil {
			t.Fatal(err)
		}
		return d
	}
}

// TestManyDaemons: a stream in each direction passes through daemons that come and go,
// in pieces of any size, and is whole.
func TestManyDaemons(t *testing.T) {
	ctx := context.Background()
	from, joinFrom := pair(t)
	to, joinTo := pair(t)
	want := make([]byte, 10*Size+12345)
	rand.NewChaCha8([32]byte{1}).Read(want)
	go from.Rings[0].Fill(bytes.NewReader(want))
	var got bytes.Buffer
	drained := make(chan error)
	go func() { drained <- to.Rings[1].Drain(&got) }()
	rnd := rand.New(rand.NewPCG(2, 3))
	for over := false; !over; {
		a, b := joinFrom(), joinTo()
		in, out := a.Rings[0], b.Rings[1]
		at := out.At() // the one before may have died before it gave up the room
		if err := in.Take(at); err != nil {
			t.Fatal(err)
		}
		for range rnd.IntN(40) {
			p, err := in.Next(ctx, at)
			if err == io.EOF {
				out.End(at)
				over = true
				break
			}
			if err != nil {
				t.Fatal(err)
			}
			q, err := out.Room(ctx)
			if err != nil {
				t.Fatal(err)
			}
			n := copy(q, p[:1+rnd.IntN(len(p))])
			out.Put(n)
			at += uint64(n)
			if rnd.IntN(2) == 0 {
				if err := in.Take(at); err != nil {
					t.Fatal(err)
				}
			}
		}
		a.Close()
		b.Close()
	}
	if err := <-drained; err != nil || !bytes.Equal(got.Bytes(), want) {
		t.Errorf("%v, %d bytes of %d, the same: %v", err, got.Len(), len(want), bytes.Equal(got.Bytes(), want))
	}
}

// TestRefuse: the one who fills hears that nobody takes more, also if it waits for
// room, and also if no daemon ran when that was said.
func TestRefuse(t *testing.T) {
	keeper, join := pair(t)
	d := join()
	filled := make(chan error)
	go func() { filled <- keeper.Rings[0].Fill(zeros{}) }()
	d.Rings[0].Refuse()
	if err := <-filled; err != ErrGone {
		t.Error(err)
	}
	<-keeper.Rings[0].Gone()
	d.Close()
	keeper.Rings[1].Refuse()
	d = join()
	defer d.Close()
	<-d.Rings[1].Gone()
	if _, err := d.Rings[1].Room(context.Background()); err != ErrGone {
		t.Error(err)
	}
}

type zeros struct{}

func (zeros) Read(p []byte) (int, error) { return len(p), nil }

// TestMovesMidway: a keeper whose files are slow comes to the next daemon at once, and what
// they were at goes on there.
func TestMovesMidway(t *testing.T) {
	ctx := context.Background()
	keeper, join := pair(t)
	d := join()
	const text = "typed while no daemon was there"
	typed, w := io.Pipe()
	var wg sync.WaitGroup
	wg.Go(func() { keeper.Rings[0].Fill(typed) })
	w.Write([]byte("before")) // who fills waits for more, with room in this daemon's memory
	p, err := d.Rings[1].Room(ctx)
	if err != nil {
		t.Fatal(err)
	}
	d.Rings[1].Put(copy(p, text))
	shown, out := io.Pipe()
	wg.Go(func() { keeper.Rings[1].Drain(out) })
	got := make([]byte, len(text))
	io.ReadFull(shown, got[:1]) // who drains is at the rest of it
	d.Close()
	for range 2 {
		if d = join(); d.Rings[1].At() != uint64(len(text)) {
			t.Errorf("the next daemon finds %d bytes of output, not %d", d.Rings[1].At(), len(text))
		}
		if p, err := d.Rings[0].Next(ctx, 0); err != nil || string(p) != "before" {
			t.Errorf("%q, %v", p, err)
		}
		runtime.GC() // what was lent stays
		d.Close()
	}
	w.Write([]byte(text))
	d = join()
	defer d.Close()
	if p, err := d.Rings[0].Next(ctx, uint64(len("before"))); err != nil || string(p) != text {
		t.Errorf("%q, %v", p, err)
	}
	if _, err := io.ReadFull(shown, got[1:]); err != nil || string(got) != text {
		t.Errorf("%q, %v", got, err)
	}
	w.Close()
	d.Rings[1].End(uint64(len(text)))
	wg.Wait()
}

// TestHostileKeeper: a daemon takes no offsets that cannot be, and gives out no memory that
// could vanish under it.
func TestHostileKeeper(t *testing.T) {
	keeper, join := pair(t)
	d := join()
	defer d.Close()
	keeper.mem.head(0).put.Store(3 * Size)
	if _, err := d.Rings[0].Next(context.Background(), 0); err != ErrBroken {
		t.Errorf("%v, want %v", err, ErrBroken)
	}
	keeper.mem.head(1).taken.Store(5)
	if _, err := d.Rings[1].Room(context.Background()); err != ErrBroken {
		t.Errorf("%v, want %v", err, ErrBroken)
	}
	if err := d.Rings[1].Take(1 << 40); err != ErrBroken {
		t.Errorf("%v, want %v", err, ErrBroken)
	}
	other, files, err := New()
	if err != nil {
		t.Fatal(err)
	}
	defer other.Close()
	defer Close(files)
	if err := files[0].Truncate(0); err == nil {
		t.Error("the memory could be shrunk")
	}
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	err = unix.Sendmsg(int(files[1].Fd()), []byte{0}, unix.UnixRights(int(w.Fd())), nil, 0)
	w.Close()
	if err != nil && err != unix.EPERM { // Linux before 6.16 drops it
		t.Error(err)
	}
	r.SetReadDeadline(time.Now().Add(10 * time.Second))
	if _, err := r.Read(make([]byte, 1)); err != io.EOF {
		t.Errorf("%v: the daemon has a descriptor of the keeper's", err)
	}
}
