package block

import (
	"context"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/store/erasure"
)

// pieceMaker produces this node's copy or shard of a block from whatever pieces the cluster has. Repair and conversion
// use it.
type pieceMaker struct {
	*env
	local  *localStore
	reader *reader
	census *census
}

// makeCopy fetches a block into the local store, if that has space. lost says that all nodes have answered, and that
// no good copy exists.
func (pm *pieceMaker) makeCopy(ctx context.Context, of ids.Volume, name ids.BlockName) (lost bool, err error) {
	if pm.local.full() {
		return false, errs.E(errs.NoSpace, "repair block", short(name), "the disk is full")
	}
	got, err := pm.reader.find(ctx, name, nil)
	if err != nil {
		return errs.Has(err, errs.IO), err
	}
	return false, pm.local.restoreCopy(of, name, got.data)
}

// makeShard reads a block from wherever it is, stores this node's shard of it, and returns the shard's size.
// lost is as in makeCopy.
func (pm *pieceMaker) makeShard(ctx context.Context, v ids.Volume, name ids.BlockName, form erasure.Form) (size int, lost bool, err error) {
	got, err := pm.reader.find(ctx, name, nil)
	if err != nil {
		return 0, errs.Has(err, errs.IO), err
	}
	payload, err := pm.choosePayload(ctx, name, form, got)
	if err != nil {
		return 0, false, err
	}
	size, err = pm.local.writeShard(v, name, payload)
	return size, false, err
}
