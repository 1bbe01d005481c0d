package server

import (
	"math/rand/v2"
	"testing"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
)

// However many files are written, none is forgotten, and what is remembered of them is bounded.
func TestNoFileIsForgotten(t *testing.T) {
	i := inside{noted: map[ids.Inode]bool{}, from: meta.NoInode}
	rng := rand.New(rand.NewPCG(1, 2))
	written := make([]ids.Inode, 3*foldNoted)
	for k := range written {
		written[k] = ids.Inode(1 + rng.IntN(1<<30))
		i.note(written[k])
		if len(i.noted) > foldNoted {
			t.Fatalf("%d files are remembered", len(i.noted))
		}
	}
	for _, ino := range written {
		if !i.noted[ino] && ino < i.from {
			t.Fatalf("file %d is forgotten", ino)
		}
	}
	if i.from == meta.NoInode {
		t.Error("there was room for all")
	}
}
