package diskcache

import (
	"bytes"
	"context"
	"math/rand/v2"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/store/blockrange"
)

// metered counts the bytes that are read from a disk.
type metered struct {
	disk.FS
	read atomic.Int64
}

type meteredFile struct {
	disk.File
	fs *metered
}

func (m *metered) Open(name string, opts ...vfs.OpenOption) (disk.File, error) {
	f, err := m.FS.Open(name, opts...)
	return meteredFile{f, m}, err
}

func (f meteredFile) ReadAt(b []byte, off int64) (int, error) {
	f.fs.read.Add(int64(len(b)))
	return f.File.ReadAt(b, off)
}

// oneBlock is a Source that counts the bytes that it sends.
type oneBlock struct {
	Source
	data  []byte
	sent  int
	delay time.Duration // of a range
}

func (s *oneBlock) Get(context.Context, ids.BlockName) ([]byte, error) {
	s.sent += len(s.data)
	return s.data, nil
}

func (s *oneBlock) ReadRanges(_ context.Context, ranges []blockrange.Range) (int, error) {
	time.Sleep(s.delay)
	s.sent += len(ranges[0].Dst)
	return 0, ranges[0].Fill(s.data)
}

func TestRanges(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const page = blockrange.PageSize
		name, source, fs := ids.BlockName{1}, &oneBlock{data: make([]byte, ids.MaxBlock)}, &metered{FS: disk.NewMem()}
		rand.NewChaCha8([32]byte{}).Read(source.data)
		c, stop := start(t, config(fs, "/", 50))
		defer func() { stop() }()
		read := func(what string, expected uint32, wantSent, wantDisk int) {
			t.Helper()
			source.sent = 0
			fs.read.Store(0)
			r := blockrange.Range{Name: name, From: 5 * page, Dst: make([]byte, page), Expected: expected}
			if err := blockrange.ReadOne(t.Context(), c.Wrap(source), r); err != nil || !bytes.Equal(r.Dst, source.data[5*page:6*page]) {
				t.Fatalf("%s: wrong bytes, or %v", what, err)
			}
			if source.sent != wantSent || int(fs.read.Load()) != wantDisk {
				t.Fatalf("%s: %d bytes from the source and %d from the disk, want %d and %d", what, source.sent, fs.read.Load(), wantSent, wantDisk)
			}
			synctest.Wait()
		}
		for range randomDiscount * ids.MaxBlock / page {
			read("a random read", 0, page, 0)
		}
		read("repeated use", 0, ids.MaxBlock, 0)
		read("from memory", 0, 0, 0)
		c.memory = lru{}
		read("from the disk", 0, 0, page)

		stop()
		c, stop = start(t, config(fs, "/", 50))
		read("after a restart", 0, 0, ids.MaxBlock+trailerSize)
		read("after that", 0, 0, page)

		f, err := disk.OpenReadWrite(fs, c.path(name))
		if err != nil {
			t.Fatal(err)
		}
		f.WriteAt([]byte{^source.data[5*page]}, 5*page)
		f.Close()
		read("a flipped page", 0, page, page+ids.MaxBlock+trailerSize)
		read("a sequential read", page, ids.MaxBlock, 0)
	})
}

// The longer a range takes, the sooner its block is fetched and cached.
func TestDistantSourceIsAskedForFewRanges(t *testing.T) {
	for delay, want := range map[time.Duration]int{time.Millisecond: 251, 50 * time.Millisecond: 16, time.Minute: 16} {
		synctest.Test(t, func(t *testing.T) {
			c, stop := start(t, config(disk.NewMem(), "/", 50))
			defer stop()
			source := &oneBlock{data: make([]byte, ids.MaxBlock), delay: delay}
			for range 300 {
				if err := blockrange.ReadOne(t.Context(), c.Wrap(source), blockrange.Range{Dst: make([]byte, 1)}); err != nil {
					t.Fatal(err)
				}
			}
			if source.sent != want+ids.MaxBlock {
				t.Errorf("at %v for a range, %d bytes were sent; want %d and the block", delay, source.sent, want)
			}
		})
	}
}
