package block

import (
	"cmp"
	"context"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/store/placement"
)

// Offline reads blocks from the stores of stopped nodes, and combines their shards. The zero value has no store.
type Offline struct{ nodes []*reader }

// Add adds a store. Only Local and Key of cfg are needed.
func (o *Offline) Add(cfg Config) {
	s := assemble(Config{Key: cfg.Key, Local: cfg.Local, Placement: func() *placement.Map { return &placement.Map{} }})
	o.nodes = append(o.nodes, s.reader)
}

// Borrow returns a verified block, like Client.Borrow. Its errors are those of a store.
func (o *Offline) Borrow(ctx context.Context, name ids.BlockName, _ bool) (data []byte, done func(), err error) {
	g := gathering{}
	for _, rd := range o.nodes {
		data, shards, failed := rd.getFrom(ctx, rd.cfg.Self, name, nil)
		ok := failed == nil && shards == nil
		for ; !ok && len(shards) > 0; shards = shards[1:] {
			data, _, ok = rd.decode(g, name, shards[0], nil)
		}
		if ok {
			return data, func() {}, nil
		}
		if err == nil || errs.Has(err, errs.NotFound) { // a read error says more
			err = cmp.Or(failed, err)
		}
	}
	if err == nil {
		err = errs.E(errs.NotFound, "get block", short(name), "too few good shards: %d more needed", g.lacking())
	}
	return nil, func() {}, err
}
