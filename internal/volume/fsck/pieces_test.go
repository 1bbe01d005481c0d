package fsck

import (
	"testing"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/store/block"
	"github.com/unum-os/unum/internal/store/erasure"
	"github.com/unum-os/unum/internal/store/placement"
)

// For every combination of pieces, nothing counts as missing only if all copies or all shards exist.
func TestCombine(t *testing.T) {
	table := placement.Table{Copies: 3, Volumes: []placement.Volume{{Copies: 3, EC: erasure.Layout{K: 4, M: 2}}}}
	for n := range ids.Node(6) {
		table.Nodes = append(table.Nodes, placement.Node{ID: n + 1})
	}
	place, name := placement.NewMap(table), ids.BlockName{}
	present := func(bits int) states {
		s := states{}
		for i, n := range place.Order(name) {
			s[n] = block.There * block.Copy(bits>>i&1)
		}
		return s
	}
	for copies := range 1 << 6 {
		for shards := range 1 << 6 {
			a, healthy := combine(place, 0, name, present(copies), present(shards)), true
			for _, n := range a.expected {
				healthy = healthy && a.by[n].Exists()
			}
			if healthy != (copies&0b111 == 0b111 || shards == 0b111111) {
				t.Fatalf("copies %06b, shards %06b: healthy is %v", copies, shards, healthy)
			}
		}
	}
}

// A node that refuses to count its pieces is not reported as unreachable, and neither case as a loss.
func TestNoteKeepsARefusal(t *testing.T) {
	for class, refused := range map[errs.Class]bool{errs.NoSpace: true, errs.Unavailable: false, errs.Timeout: false} {
		files := map[fileID]*damagedFile{}
		(&check{}).note(&suspect{uses: []meta.Use{{Ino: 2, Len: 10}}}, answers{unsure: class.Err()}, files, &api.CheckedVolume{})
		if f := files[fileID{Ino: 2}]; f.unsure != 10 || f.bytes != 0 || (f.refused != nil) != refused {
			t.Errorf("%v: %+v", class, f)
		}
	}
}
