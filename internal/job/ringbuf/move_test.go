package ringbuf

import (
	"bytes"
	"context"
	"io"
	"math/rand/v2"
	"os"
	"testing"
)

func noise(n int) []byte {
	b := make([]byte, n)
	rand.NewChaCha8([32]byte{2}).Read(b)
	return b
}

// TestSeed: a ring goes on with the rest of another, wherever in its memory that lies.
func TestSeed(t *testing.T) {
	for _, c := range []struct {
		at uint64
		n  int
	}{{0, 0}, {77, 0}, {0, Size}, {Size - 1, 2}, {5*Size + 123, Size}, {1<<40 - piece - 1, 3 * piece}} {
		keeper, join := pair(t)
		d, want := join(), noise(c.n)
		defer d.Close()
		if err := keeper.Rings[1].Seed(c.at, want); err != nil {
			t.Fatal(err)
		}
		if at, rest := keeper.Rings[1].Rest(); at != c.at || !bytes.Equal(rest, want) {
			t.Errorf("%+v: the rest is %d bytes at %d", c, len(rest), at)
		}
		go keeper.Rings[1].Fill(bytes.NewReader([]byte("more")))
		var got bytes.Buffer
		if err := d.Rings[1].Drain(&got); err != nil || got.String() != string(want)+"more" {
			t.Errorf("%+v: %d bytes come, %v", c, got.Len(), err)
		}
		if at, rest := keeper.Rings[1].Rest(); at != c.at+uint64(c.n)+4 || len(rest) > 0 {
			t.Errorf("%+v: %d bytes are left at %d", c, len(rest), at)
		}
		if err := keeper.Rings[2].Seed(0, make([]byte, Size+1)); err != ErrBroken {
			t.Errorf("more than it holds: %v", err)
		}
	}
}

// halting is a program's end of a stream that is held after so many bytes, in the middle of a call.
type halting struct {
	*bytes.Buffer
	left int
	stop func()
}

func (h *halting) do(f func([]byte) (int, error), p []byte) (int, error) {
	n, err := f(p[:min(len(p), h.left)])
	if h.left -= n; h.left == 0 {
		h.stop()
		return n, os.ErrDeadlineExceeded
	}
	return n, err
}

func (h *halting) Read(p []byte) (int, error)  { return h.do(h.Buffer.Read, p) }
func (h *halting) Write(p []byte) (int, error) { return h.do(h.Buffer.Write, p) }

// TestManyNodes: a stream is broken off at both ends again and again, and goes on in the same ring
// or in another. It is whole, and ends once.
func TestManyNodes(t *testing.T) {
	want, rnd := noise(4*Size+321), rand.New(rand.NewPCG(4, 5))
	from, got := bytes.NewBuffer(want), new(bytes.Buffer)
	until := func(f func(context.Context, *halting) error, b *bytes.Buffer, n int) {
		ctx, stop := context.WithCancel(context.Background())
		defer stop()
		if err := f(ctx, &halting{b, n, stop}); err != context.Canceled {
			t.Fatalf("after %d bytes: %v", got.Len(), err)
		}
	}
	keeper, _ := pair(t)
	r := keeper.Rings[0]
	for from.Len() > Size/2 {
		_, rest := r.Rest()
		in := 1 + rnd.IntN(min(Size-len(rest), Size/2))
		until(func(ctx context.Context, h *halting) error { return r.FillUntil(ctx, h) }, from, in)
		until(func(ctx context.Context, h *halting) error { return r.DrainUntil(ctx, h) }, got, 1+rnd.IntN(len(rest)+in))
		if r.Over() {
			t.Fatal("to be held has ended it")
		}
		if at, rest := r.Rest(); rnd.IntN(2) == 0 {
			keeper, _ = pair(t)
			if r = keeper.Rings[0]; r.Seed(at, rest) != nil {
				t.Fatalf("%d bytes do not fit", len(rest))
			}
		}
	}
	_, rest := r.Rest()
	if len(rest) > 0 {
		until(func(ctx context.Context, h *halting) error { return r.DrainUntil(ctx, h) }, got, len(rest))
	}
	held, stop := context.WithCancel(context.Background())
	if stop(); r.DrainUntil(held, io.Discard) != context.Canceled || r.Over() {
		t.Fatal("who waits for bytes is not broken off")
	}
	if r.Fill(from) != nil || r.Drain(got) != nil || !bytes.Equal(got.Bytes(), want) {
		t.Fatalf("%d bytes have come of %d, or others", got.Len(), len(want))
	}
}
