package catalog

import (
	"bytes"
	"compress/gzip"
	"fmt"
	"math/rand/v2"
	"reflect"
	"testing"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/store/erasure"
	"github.com/unum-os/unum/internal/store/placement"
)

func largeTable(nodes, volumes int) placement.Table {
	r, t := rand.New(rand.NewPCG(1, 2)), placement.Table{Copies: 3}
	for i := range nodes {
		t.Nodes = append(t.Nodes, placement.Node{ID: ids.Node(i + 1), Weight: r.Uint32(), Domain: fmt.Sprint("building-a/rack-", r.IntN(50)), Split: i > 127})
	}
	for i := range volumes {
		t.Volumes = append(t.Volumes, placement.Volume{ID: ids.Volume(i + 1), Copies: 2 + r.IntN(2), EC: erasure.Layout{K: 4, M: 2}})
	}
	return t
}

func TestTableFitsItsKey(t *testing.T) {
	for _, table := range []placement.Table{largeTable(5, 1), largeTable(1000, 10000)} {
		value := TableValue(table)
		if len(value) > state.MaxValue || !reflect.DeepEqual(parseTable(value), table) {
			t.Errorf("a table of %d nodes takes %d bytes, or is read differently", len(table.Nodes), len(value))
		}
		if plain := value[0] == '{'; plain != (len(table.Nodes) == 5) {
			t.Errorf("a table of %d nodes is plain JSON: %v", len(table.Nodes), plain)
		}
		if got := parseTable(value[:len(value)-1]); got.Nodes != nil {
			t.Errorf("a truncated value yields %d nodes", len(got.Nodes))
		}
	}
}

// Another release's gzip can give other bytes for the same table.
func TestUnchangedTableIsParsedOnce(t *testing.T) {
	var cat Catalog
	read := func(value []byte) placement.Table {
		table, err := cat.readTable(func(string) (state.Key, error) { return state.Key{Value: value}, nil })
		if err != nil {
			t.Fatal(err)
		}
		return table
	}
	var foreign bytes.Buffer
	w := gzip.NewWriter(&foreign)
	w.Write(EncodeTable(largeTable(5, 1)))
	w.Close()
	if first, second := read(foreign.Bytes()), read(foreign.Bytes()); &first.Nodes[0] != &second.Nodes[0] {
		t.Error("the same value was parsed again")
	}
	if got := read(TableValue(largeTable(6, 1))); len(got.Nodes) != 6 {
		t.Errorf("a changed value yields %d nodes, want 6", len(got.Nodes))
	}
}

func FuzzParseTable(f *testing.F) {
	f.Add(TableValue(largeTable(2, 1)))
	f.Add(TableValue(largeTable(2, 2000)))
	f.Fuzz(func(_ *testing.T, value []byte) { parseTable(value) })
}
