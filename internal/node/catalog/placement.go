package catalog

import (
	"encoding/json"
	"fmt"
	"hash/fnv"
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
	for _, v := range cat.AllVolumes() {
		switch l := p.Map.Layout(v.ID); {
		case p.Map.Survives(v.ID, remains):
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

// EncodeTable returns the value of PlacementKey.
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
func readTable(get func(key string) (state.Key, error)) (placement.Table, error) {
	k, err := get(PlacementKey)
	if errs.Has(err, errs.NotFound) {
		return placement.Table{}, nil
	}
	var t placement.Table
	if json.Unmarshal(k.Value, &t) != nil {
		t = placement.Table{}
	}
	return t, err
}
