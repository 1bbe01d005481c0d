package meta

import (
	"fmt"
	"maps"
	"slices"
	"testing"

	"github.com/unum-os/unum/internal/base/ids"
)

// Sibling directories share one listing of their parent, and each gets its own name from it.
func TestPathsOfSiblings(t *testing.T) {
	r := newReplica(t)
	defer r.close()
	want := map[ids.Inode]string{}
	for i := range 20 {
		name := fmt.Sprint("d", i)
		dir := r.must(Op{Kind: OpCreate, Parent: 1, Name: name, Mode: sIFDIR | 0o755}).Ino
		want[r.must(Op{Kind: OpCreate, Parent: dir, Name: "f", Mode: sIFREG | 0o644}).Ino] = name + "/f"
	}
	if at, err := r.view().Paths(slices.Collect(maps.Keys(want))); err != nil || !maps.Equal(at, want) {
		t.Errorf("%v, %v", at, err)
	}
}
