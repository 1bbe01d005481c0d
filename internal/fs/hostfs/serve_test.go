package hostfs

import (
	"context"
	"errors"
	"fmt"
	"os"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/base/wire"
)

// serve shows a new directory as a disk.
func serve(t *testing.T) (s *Server, dir string) {
	t.Helper()
	dir = t.TempDir()
	s, err := NewServer(ServerConfig{RPC: noRPC{}, Root: dir})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := s.Close(); err != nil {
			t.Error(err)
		}
	})
	return s, dir
}

// A file with the number of one that was removed is another.
func TestNumberUsedAgain(t *testing.T) {
	s, dir := serve(t)
	if err := os.WriteFile(dir+"/f", nil, 0o600); err != nil {
		t.Fatal(err)
	}
	fd, a, err := s.find(place{Path: "f"})
	if err != nil {
		t.Fatal(err)
	}
	unix.Close(fd)
	if a.Is.Born == 0 {
		t.Skip("this file system does not keep when a file was made")
	}
	a.Is.Born--
	if _, _, err := s.find(place{Path: "f", Is: a.Is}); err != unix.ESTALE {
		t.Errorf("one that was made before: %v", err)
	}
}

// Who has given up has closed what is opened for him only now.
func TestOpenGivenUp(t *testing.T) {
	s, _ := serve(t)
	g := s.guest(2, 1)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	q := request{Op: opCreate, At: place{Path: top}, Handle: 1, Flags: unix.O_RDWR}
	for _, held := range []int{1, 0} {
		q.Name = fmt.Sprint("f", held)
		if _, _, err := s.do(ctx, g, &q, nil); (err == nil) != (held == 1) || len(g.held) != held {
			t.Errorf("%d files are held, want %d: %v", len(g.held), held, err)
		}
		s.release(g, 1)
		cancel()
	}
}

// What a full disk takes of a write is written, and said to be.
func TestWriteToFullDisk(t *testing.T) {
	testenv.Root(t, "to mount")
	d := t.TempDir()
	if err := unix.Mount("tmpfs", d, "tmpfs", 0, "size=64k"); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { unix.Unmount(d, unix.MNT_DETACH) })
	f, err := os.Create(d + "/f")
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	data := make([]byte, 100<<10)
	if n, err := write(int(f.Fd()), data, &request{}); n != 64<<10 || err != nil {
		t.Errorf("%d, %v", n, err)
	}
	if n, err := write(int(f.Fd()), data, &request{Off: 64 << 10}); n != 0 || err != unix.ENOSPC {
		t.Errorf("the rest: %d, %v", n, err)
	}
}

// Reads that hang leave room for the volumes' blocks, at both ends.
func TestDiskHangs(t *testing.T) {
	r := hangs{begun: make(chan struct{}, 2*contents)}
	tree := New(Config{RPC: r, Down: func(ids.Node) bool { return false }})
	ctx, cancel := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	for range contents {
		wg.Go(func() { tree.ask(ctx, 1, request{Op: opRead}, nil) })
	}
	for range contents {
		<-r.begun
	}
	ended, end := context.WithCancel(t.Context())
	end()
	if _, _, err := tree.ask(ended, 1, request{Op: opWrite}, nil); !errors.Is(err, context.Canceled) || len(r.begun) > 0 {
		t.Errorf("one more: %v", err)
	}
	wg.Go(func() { tree.ask(ctx, 1, request{Op: opStat}, nil) })
	<-r.begun // it need not wait
	wg.Go(func() { tree.ask(ctx, 2, request{Op: opRead}, nil) })
	<-r.begun // nor need who reads another node's disk
	cancel()
	wg.Wait()

	s, _ := serve(t)
	g := s.guest(2, 1)
	g.contents.Store(2 * contents)
	read := func() error {
		_, _, err := s.serve(t.Context(), 2, wire.MustMarshal(request{Op: opRead, Guest: 1, Handle: 1}), nil)
		return err
	}
	if err := read(); !errs.Has(err, errs.Busy) {
		t.Errorf("one more than may be: %v", err)
	}
	g.contents.Add(-1)
	if err := read(); err != nil {
		t.Error(err)
	}
}

// TestHungIsLeft: who has given up, as when the daemon stops, is not held up by a disk that
// hangs; and there is a bound to what is left behind there.
func TestHungIsLeft(t *testing.T) {
	s, _ := serve(t)
	g := s.guest(2, 1)
	if _, _, err := s.do(t.Context(), g, &request{Op: opCreate, At: place{Path: top}, Name: "f", Handle: 1, Flags: unix.O_RDWR}, nil); err != nil {
		t.Fatal(err)
	}
	ask := func(ctx context.Context, o op) error {
		_, _, err := s.serve(ctx, 2, wire.MustMarshal(request{Op: o, Guest: 1, Handle: 1, At: place{Path: "f"}}), nil)
		return err
	}
	h := g.held[1]
	h.mu.Lock() // as if somebody waited for the disk
	ctx, cancel := context.WithCancel(t.Context())
	time.AfterFunc(10*time.Millisecond, cancel)
	if err := ask(ctx, opRead); !errors.Is(err, context.Canceled) || s.hung.Load() != 1 || g.contents.Load() != 1 {
		t.Errorf("%v, %d hang, %d read", err, s.hung.Load(), g.contents.Load())
	}
	s.hung.Add(maxHung - 1)
	if err := ask(t.Context(), opStat); !errs.Has(err, errs.Busy) {
		t.Errorf("beside %d that hang: %v", s.hung.Load(), err)
	}
	h.mu.Unlock()
	for s.hung.Load() == maxHung {
		time.Sleep(time.Millisecond)
	}
	if err := ask(t.Context(), opStat); err != nil || g.contents.Load() != 0 {
		t.Errorf("when one has ended: %v, %d read", err, g.contents.Load())
	}
}

// hangs never answers.
type hangs struct {
	noRPC
	begun chan struct{}
}

func (h hangs) Call(ctx context.Context, _ ids.Node, _ string, _ any, _ []byte, _ any) ([]byte, error) {
	h.begun <- struct{}{}
	<-ctx.Done()
	return nil, ctx.Err()
}
