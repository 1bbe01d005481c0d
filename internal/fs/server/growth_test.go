package server

import (
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
)

func TestGrowingFilesAreBounded(t *testing.T) {
	var g growingFiles
	now := clock.Now()
	for ino := range ids.Inode(2*maxGrowing + 1) {
		g.update(now, ino, Growth{Writes: time.Hour})
	}
	g.update(now, maxGrowing+1, Growth{})
	for ino, want := range map[ids.Inode]time.Duration{0: 0, maxGrowing: GrowsFor, maxGrowing + 1: 0, 2 * maxGrowing: GrowsFor} {
		if got := g.remaining(now, ino).Writes; got != want {
			t.Errorf("inode %d grows for %v, want %v", ino, got, want)
		}
	}
}
