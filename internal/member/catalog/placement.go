package catalog

import (
	"bytes"
	"compress/gzip"
	"encoding/json"
	"fmt"
	"hash/fnv"
	"io"
	"strconv"
	"strings"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/store/placement"
)

// Placement returns the block placement in the cluster state, or nil if there is none.
func (cat *Catalog) Placement() *Placement { return cat.now.Load().placement }

const (
	// PlacementKey holds the placement table, once there are more storage nodes than copies. Until then every
	// storage voter keeps all blocks.
	PlacementKey = "settings/placement"
	// copiesSetting holds the number of copies of a block, from 2 to MaxCopies. A missing or invalid value means
	// DefaultCopies.
	copiesSetting = "settings/copies"
	DefaultCopies = 3
	MaxCopies     = 5
)

// Placement is a placement table with its computed map.
type Placement struct {
	Table placement.Table
	Map   *placement.Map
	Sum   uint64 // of the table: two nodes have the same if they go by the same
}

// Endangered names the volumes that may lose content if only some nodes remain, with their layouts, or returns "".
func (cat *Catalog) Endangered(remains func(ids.Node) bool) string {
	p := cat.Placement()
	if p == nil { // every storage node has every block
		return ""
	}
	var names []string
	survives := map[placement.Class]bool{}
	for _, v := range cat.AllVolumes() {
		class := p.Map.Class(v.ID)
		if _, known := survives[class]; !known {
			survives[class] = p.Map.Survives(v.ID, remains)
		}
		switch l := class.EC; {
		case survives[class]:
		case l.Valid():
			names = append(names, fmt.Sprintf("volume %s (erasure-coded, %d+%d)", v.Name, l.K, l.M))
		default:
			names = append(names, fmt.Sprintf("volume %s (copies: %d)", v.Name, p.Map.Copies(v.ID)))
		}
	}
	return strings.Join(names, ", ")
}

// NewPlacement computes the Placement for a table.
func NewPlacement(t placement.Table) *Placement {
	h := fnv.New64a()
	h.Write(EncodeTable(t))
	return &Placement{t, placement.NewMap(t), h.Sum64()}
}

// maxTable bounds the JSON of a compressed table, in bytes. No table that fits its key comes near it.
const maxTable = 16 << 20

// TableValue returns the value of PlacementKey: JSON, compressed with gzip if it would not fit otherwise.
func TableValue(t placement.Table) []byte {
	plain := EncodeTable(t)
	if len(plain) <= state.MaxValue {
		return plain
	}
	var b bytes.Buffer
	w := gzip.NewWriter(&b)
	w.Write(plain) // a buffer does not fail
	w.Close()
	if !bytes.Equal(EncodeTable(parseTable(b.Bytes())), plain) {
		return plain // the state refuses it, and keeps the previous table
	}
	return b.Bytes()
}

// parseTable is the inverse of TableValue. An invalid value yields the empty table.
func parseTable(value []byte) (t placement.Table) {
	if r, err := gzip.NewReader(bytes.NewReader(value)); err == nil {
		if value, err = io.ReadAll(io.LimitReader(r, maxTable)); err != nil {
			return t
		}
	}
	if json.Unmarshal(value, &t) != nil {
		return placement.Table{}
	}
	return t
}

// EncodeTable returns a table as JSON.
func EncodeTable(t placement.Table) []byte {
	b, err := json.Marshal(t)
	if err != nil {
		panic(err) // numbers and strings
	}
	return b
}

// Copies returns the default number of copies of a block.
func (cat *Catalog) Copies() (int, error) {
	k, err := cat.cfg.State.View().Get(copiesSetting)
	if errs.Has(err, errs.NotFound) {
		return DefaultCopies, nil
	}
	c, bad := strconv.Atoi(strings.TrimSpace(string(k.Value)))
	if bad != nil || c < 2 || c > MaxCopies {
		c = DefaultCopies
	}
	return c, err
}

// readTable reads PlacementKey. A missing or invalid value yields the empty table.
func (cat *Catalog) readTable(get func(key string) (state.Key, error)) (placement.Table, error) {
	k, err := get(PlacementKey)
	if errs.Has(err, errs.NotFound) {
		return placement.Table{}, nil
	}
	last := cat.lastTable.Load()
	if last == nil || !bytes.Equal(last.value, k.Value) {
		last = &storedTable{bytes.Clone(k.Value), parseTable(k.Value)}
		cat.lastTable.Store(last)
	}
	return last.table, err
}

// storedTable spares readTable, which runs after every command, the parsing of an unchanged value.
type storedTable struct {
	value []byte
	table placement.Table
}
