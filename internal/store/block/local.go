package block

import (
	"cmp"
	"sync/atomic"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/store/disks"
	"github.com/unum-os/unum/internal/store/erasure"
	"github.com/unum-os/unum/internal/store/placement"
	"github.com/unum-os/unum/internal/store/segment"
)

// localStore reads and writes the pieces on this node's disks. It claims each piece before it writes it, verifies what
// it reads, and has damaged pieces replaced.
type localStore struct {
	*env
	ledger *Ledger
	list   *repairList
	damage *damage
}

// writeCopy claims a copy for a volume and stores it.
func (ls *localStore) writeCopy(v ids.Volume, name ids.BlockName, data []byte, packed bool) error {
	if err := ls.ledger.claim(v, name, erasure.Kind{}); err != nil {
		return err
	}
	if ls.cfg.DiskCache != nil {
		defer ls.cfg.DiskCache.Remove(name)
	}
	if packed {
		return ls.cfg.Local.PutPacked(segment.Name(name), data)
	}
	return ls.cfg.Local.Put(segment.Name(name), data)
}

// restoreCopy stores a verified block that this node lacked, and counts it as repaired.
func (ls *localStore) restoreCopy(of ids.Volume, name ids.BlockName, data []byte) error {
	if ls.cfg.Local.Has(segment.Name(name)) {
		return nil
	}
	if err := ls.writeCopy(of, name, data, ls.packed(of)); err != nil {
		return err
	}
	ls.list.countRepaired(name, len(data))
	return nil
}

// writeShard computes this node's shard of a block, claims it for a volume and stores it. It returns the shard's size.
func (ls *localStore) writeShard(v ids.Volume, name ids.BlockName, payload erasure.Payload) (int, error) {
	kind := erasure.Kind{Form: payload.Form, Row: erasure.Row(ls.cfg.Self)}
	stored, shard := kind.Name(name), payload.Shard(name, kind.Row)
	if err := ls.ledger.claim(v, name, kind); err != nil {
		return 0, err
	}
	if err := ls.cfg.Local.Put(stored, shard); err != nil {
		return 0, err
	}
	return len(shard), nil
}

// unlessLeaving calls store, and fails if this node accepts no more blocks, so that the writer does not count the copy.
// It checks before, to write nothing, and again afterwards, because the sync takes time.
func (ls *localStore) unlessLeaving(store func() error) error {
	if err := ls.checkNotLeaving(); err != nil {
		return err
	}
	if err := store(); err != nil {
		return err
	}
	return ls.checkNotLeaving()
}

// checkNotLeaving fails with class Stale once other nodes have replaced this one. A delayed writer with an old placement
// would otherwise count a copy that is gone by the time the block is referenced.
func (ls *localStore) checkNotLeaving() error {
	if ls.cfg.Leaving != nil && ls.cfg.Leaving() {
		return errs.E(errs.Stale, "put block", "", "%v is leaving and other storage nodes have replaced it: it no longer accepts blocks", ls.cfg.Self)
	}
	return nil
}

// readCopy reads and verifies the local copy of a block, into buf if that is not nil. It has a damaged copy replaced.
// Class NotFound means that there is no copy.
func (ls *localStore) readCopy(name ids.BlockName, buf *[ids.MaxBlock]byte) ([]byte, error) {
	if ls.cfg.Local == nil {
		return nil, errs.E(errs.NotFound, "get block", short(name), "this node is not a storage node")
	}
	var to []byte
	if buf != nil {
		to = buf[:]
	}
	data, err := ls.cfg.Local.GetUnverified(name, to)
	if err == nil {
		if NameOf(ls.cfg.Key, data) == name {
			return data, nil
		}
		data, err = ls.cfg.Local.Get(name, to) // which records a wrong checksum
	}
	switch {
	case err == nil && NameOf(ls.cfg.Key, data) != name:
		ls.cfg.Local.Forget(segment.Name(name))
		err = errs.E(errs.Corrupt, "get block", short(name), "hash mismatch")
	case err == nil:
		return data, nil
	case errs.Has(err, errs.NotFound):
		return nil, err
	}
	if !ls.cfg.Local.Has(name) && !errs.Has(err, errs.Unavailable) { // the copy was dropped as damaged
		ls.log.Warn("local copy of a block is bad", "block", short(name), "err", err)
		ls.ledger.replacePiece(name, erasure.Kind{}, ls.times.backoff, false) // delayed, because the caller may get it from a peer
	}
	return nil, err
}

// readShard returns a verified local shard, or nil if there is none. It has a damaged one replaced. An error means
// that the shard exists but cannot be read now.
func (ls *localStore) readShard(name ids.BlockName, k erasure.Kind) ([]byte, error) {
	stored := k.Name(name)
	if has, err := ls.cfg.Local.Lookup(stored); !has {
		return nil, err
	}
	b, err := ls.cfg.Local.GetUnverified(stored, nil)
	if err == nil && erasure.Intact(stored, b) {
		return b, nil
	}
	if err == nil { // Get drops only the damaged record, and may find a good one on another disk
		if b, err = ls.cfg.Local.Get(stored, nil); err == nil && erasure.Intact(stored, b) {
			return b, nil
		}
	}
	switch {
	case err == nil:
		ls.cfg.Local.Forget(stored)
	case errs.Has(err, errs.NotFound):
		return nil, nil
	case errs.Has(err, errs.Unavailable) || ls.cfg.Local.Has(stored):
		return nil, err
	}
	ls.log.Warn("local shard of a block is bad", "block", short(name), "err", err)
	ls.ledger.replacePiece(name, k, 0, false)
	return nil, nil
}

// readShards returns a block's local shards, concatenated. There are several while a layout changes.
func (ls *localStore) readShards(name ids.BlockName) (all []byte, err error) {
	loading := ls.cfg.Local.Ready() // the kinds are incomplete then
	for _, k := range ls.cfg.Local.Kinds() {
		switch b, err := ls.readShard(name, k); {
		case err != nil:
			return nil, err
		case all == nil:
			all = b
		case len(all)+len(b) <= maxShardReply:
			all = append(all, b...)
		}
	}
	if all == nil {
		return nil, loading
	}
	return all, nil
}

// verifyPieces reads a block's local pieces from the disk, and has the damaged ones replaced.
func (ls *localStore) verifyPieces(name ids.BlockName) (good bool, err error) {
	kinds, err := ls.pieces(name)
	if err != nil {
		return false, err
	}
	good = true
	for _, k := range kinds {
		damaged, err := ls.verifyPiece(k.Name(name), ls.matchesName)
		if damaged {
			good = false
		} else if err != nil && !errs.Has(err, errs.NotFound) {
			return false, err
		}
	}
	return good, nil
}

// verifyPiece reads one piece, bypassing the page cache, and has it replaced if it is damaged.
func (ls *localStore) verifyPiece(stored segment.Name, is func(segment.Name, []byte) bool) (damaged bool, err error) {
	err = ls.cfg.Local.Check(stored, is)
	if damaged = errs.Has(err, errs.Corrupt) || errs.Has(err, errs.IO); damaged {
		ls.damage.found.Add(1)
		ls.ledger.reportDamage(stored)
	}
	return damaged, err
}

// sourceOnDisk rereads a shard and returns its payload's length and checksum as one number, or 0 if that fails.
func (ls *localStore) sourceOnDisk(name ids.BlockName, kind erasure.Kind) uint64 {
	var source atomic.Uint64 // a read of a hanging disk can outlive this call
	_, err := ls.verifyPiece(kind.Name(name), func(stored segment.Name, b []byte) bool {
		shards, err := erasure.Parse(name, b)
		if err != nil || !erasure.Intact(stored, b) {
			return false
		}
		source.Store(uint64(shards[0].Length+1)<<32 | uint64(shards[0].Sum))
		return true
	})
	if err != nil {
		return 0
	}
	return source.Load()
}

// pieces lists what the local store has of a block, the copy first. The kinds of shards come from the store, not from
// the placement, so that a stale table hides no shard.
func (ls *localStore) pieces(name ids.BlockName) ([]erasure.Kind, error) {
	return piecesBy(ls.cfg.Local, ls.cfg.Local.Lookup, name)
}

// piecesBy lists the pieces of a block that lookup finds, of the kinds that the disks have.
func piecesBy(local *disks.Set, lookup func(segment.Name) (bool, error), name ids.BlockName) (kinds []erasure.Kind, err error) {
	for _, k := range append([]erasure.Kind{{}}, local.Kinds()...) {
		if has, err := lookup(k.Name(name)); err != nil {
			return nil, err
		} else if has {
			kinds = append(kinds, k)
		}
	}
	return kinds, nil
}

// mayHave reports whether the local store has a piece of the block or cannot tell. A failed read is temporary then.
func (ls *localStore) mayHave(name ids.BlockName) bool {
	kinds, err := ls.pieces(name)
	return len(kinds) > 0 || err != nil
}

// lacksCopy reports whether this node has no copy although it keeps one while the block is replicated.
func (ls *localStore) lacksCopy(place *placement.Map, v ids.Volume, name ids.BlockName) bool {
	return place.Keeps(ls.cfg.Self, v, name) && !ls.cfg.Local.Has(name)
}

// lacksShard reports whether this node is a holder of the block's stripe without its shard.
func (ls *localStore) lacksShard(place *placement.Map, v ids.Volume, name ids.BlockName) bool {
	s := place.Stripe(v, name)
	return s.Holds(ls.cfg.Self) && !ls.cfg.Local.Has(s.Kind(ls.cfg.Self).Name(name))
}

// size returns the bytes that a copy of the block takes, judging by the local pieces, or 0.
func (ls *localStore) size(name ids.BlockName) uint32 {
	size := ls.cfg.Local.Size(name)
	for _, k := range ls.cfg.Local.Kinds() {
		size = cmp.Or(size, k.Form.PayloadSize(ls.cfg.Local.Size(k.Name(name))))
	}
	return size
}

// knownSize is size, but fails instead of returning 0 while the store cannot tell.
func (ls *localStore) knownSize(name ids.BlockName) (uint32, error) {
	if n := ls.size(name); n > 0 {
		return n, nil
	}
	_, err := ls.cfg.Local.Lookup(name)
	return 0, err
}

// meanBlockSize returns the mean size of the stored pieces. Names are hashes, so missing pieces have the same mean.
func (ls *localStore) meanBlockSize() uint64 {
	if st := ls.cfg.Local.Stats(); st.Blocks > 0 {
		return uint64(st.Bytes) / uint64(st.Blocks)
	}
	return 0
}

// full reports whether the local store has no space for a block.
func (ls *localStore) full() bool {
	free, err := ls.cfg.Local.Free()
	return err == nil && free < ids.MaxBlock
}

// scarce reports whether the disk has so little free space that a small part of it counts.
func (ls *localStore) scarce() bool {
	free, err := ls.cfg.Local.Free()
	return err == nil && free < scarceBytes
}

// convertSpace returns the free bytes that conversion may use.
func (ls *localStore) convertSpace() int64 {
	free, err := ls.cfg.Local.Free()
	if err != nil {
		return 0
	}
	return max(free-convertReserve, 0)
}
