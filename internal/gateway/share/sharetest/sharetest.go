// Package sharetest holds a node's shares for the tests of gateways.
package sharetest

import (
	"slices"
	"sync"

	"github.com/unum-os/unum/internal/gateway/share"
	"github.com/unum-os/unum/internal/gateway/sharefs"
)

// Table is a list of shares whose settings can change.
type Table struct {
	files   *sharefs.Service
	removed <-chan struct{}

	mu       sync.Mutex
	exports  []*share.Export
	replaced []chan struct{}
}

// NewTable exports root as each of the shares, which are sorted by name, until removed is closed.
func NewTable(files *sharefs.Service, root sharefs.ID, removed <-chan struct{}, shares ...share.Share) *Table {
	t := &Table{files: files, removed: removed, exports: make([]*share.Export, len(shares)), replaced: make([]chan struct{}, len(shares))}
	for i, s := range shares {
		s.Root = root
		t.export(i, s)
	}
	return t
}

func (t *Table) export(i int, s share.Share) {
	t.replaced[i] = make(chan struct{})
	t.exports[i] = &share.Export{Share: s, Removed: t.removed, Replaced: t.replaced[i],
		FS: t.files.Open(sharefs.Options{Root: s.Root, ReadOnly: s.ReadOnly, Snapshots: true})}
}

// Exports is share.Endpoint.Exports.
func (t *Table) Exports() []*share.Export {
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.Clone(t.exports)
}

// Set changes the settings of a share.
func (t *Table) Set(name string, change func(*share.Share)) {
	t.mu.Lock()
	defer t.mu.Unlock()
	i := slices.IndexFunc(t.exports, func(e *share.Export) bool { return e.Name == name })
	s := t.exports[i].Share
	change(&s)
	close(t.replaced[i])
	t.export(i, s)
}
