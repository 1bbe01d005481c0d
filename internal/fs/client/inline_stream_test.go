package client

import (
	"fmt"
	"math/rand/v2"
	"sync/atomic"
	"testing"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/server"
)

// inlineStream is a client that syncs each of its writes.
type inlineStream struct {
	*world
	c      *Client
	random *rand.Rand
	models map[ids.Inode][]byte
}

// newInlineStream has a leader whose limits for inline data are a sixteenth of the usual ones, as the client's are.
func newInlineStream(t *testing.T, leader func(*blocks) server.Blocks) *inlineStream {
	w := newTunedWorld(t, func(c *server.Config) { c.FoldBlock, c.Blocks = 8<<10, leader(c.Blocks.(*blocks)) })
	s := &inlineStream{w, w.client(1), rand.New(rand.NewPCG(1, 1)), map[ids.Inode][]byte{}}
	s.c.flusher.foldAt = foldAt / 16
	return s
}

// add appends n bytes to a file and syncs it.
func (s *inlineStream) add(ino ids.Inode, fh uint64, n int) {
	data := randomBytes(s.random, n)
	s.write(s.c, ino, fh, uint64(len(s.models[ino])), data)
	s.ok(s.c.Fsync(s.ctx, who, ino, fh, false))
	s.models[ino] = append(s.models[ino], data...)
}

// inline returns the files' inline bytes in the metadata and in the client's cache.
func (s *inlineStream) inline() (stored, cached int) {
	for ino := range s.models {
		in := s.c.inodes.get(ino)
		in.mu.Lock()
		cached += in.content.extents.InlineBytes()
		in.mu.Unlock()
		stored += s.inside(ino)
	}
	return stored, cached
}

func (s *inlineStream) verify() {
	other := s.client(2)
	for ino, model := range s.models {
		s.same(s.c, ino, model)
		s.same(other, ino, model)
	}
}

// The inline data of synced writes leaves the metadata and the writer's memory, and the writer stores no block.
func TestLeaderFoldsSyncedWrites(t *testing.T) {
	const piece, pieces = 40 << 10, 100
	for _, files := range []int{1, pieces} {
		t.Run(fmt.Sprint(files, " files"), func(t *testing.T) {
			t.Parallel()
			s := newInlineStream(t, func(b *blocks) server.Blocks { return b })
			s.c.cfg.Blocks = store{s.b, func() error { t.Error("the writer stores a block"); return nil }}
			for i := range files {
				ino, fh := s.file(s.c, fmt.Sprint(i))
				for range pieces / files {
					s.add(ino, fh, piece)
					s.until(func() bool { return s.inside(ino) < 256<<10 }) // however slow the machine is, the leader keeps up
				}
				if files > 1 {
					s.c.Release(ino, fh, 0, false)
					s.until(func() bool { stored, _ := s.inline(); return stored < 256<<10 })
				}
			}
			s.until(func() bool { stored, cached := s.inline(); return stored < 256<<10 && cached < 1<<20 })
			s.verify()
		})
	}
}

// The writer bounds the inline data itself under a leader that cannot store blocks.
func TestWriterFoldsForLaggingLeader(t *testing.T) {
	var down atomic.Bool
	for name, leader := range map[string]func(*blocks) server.Blocks{
		"no block store": func(*blocks) server.Blocks { return nil },
		"holder down": func(b *blocks) server.Blocks {
			down.Store(true)
			return store{b, func() error {
				if down.Load() {
					return errs.Unavailable.Err()
				}
				return nil
			}}
		},
	} {
		t.Run(name, func(t *testing.T) {
			s := newInlineStream(t, leader)
			ino, fh := s.file(s.c, "log")
			lagged := false // it may catch up at any time, when the writer has moved what it had queued
			for i := range 200 {
				s.add(ino, fh, []int{20 << 10, 60 << 10}[i%2])
				lagged = lagged || s.c.sess.PackingLags()
				if stored, _ := s.inline(); stored > 2200<<10 {
					t.Fatalf("%d of %d bytes are inline", stored, len(s.models[ino]))
				}
			}
			if !lagged {
				t.Error("the leader claims to keep up")
			}
			if down.Swap(false) {
				s.until(func() bool { s.add(ino, fh, 100); return !s.c.sess.PackingLags() && s.inside(ino) < 256<<10 })
			}
			s.verify()
		})
	}
}
