package client

import (
	"context"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/client/session"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/server"
)

// A flush stores its blocks first, and then names them in the volume's log. Storage nodes collect unreferenced
// blocks, except recent ones whose log entry may still be in transit. The log counts collections, and refuses an
// entry that arrives too late.

// storeAgain stores the blocks of refused operations again. It returns the number of the last collection
// before it began; see meta.Command.Stored.
func (fl *flusher) storeAgain(ctx context.Context, s session.State, ops []meta.Op) (since uint64, err error) {
	if err := fl.sess.Renew(ctx, s); err != nil { // the reply carries that number
		if errs.Has(err, errs.Unauthorized) { // a credential may have expired; the repeated request finds out
			err = errs.E(errs.Unavailable, "store blocks again", "", "%s", errs.Line(err))
		}
		return 0, err
	}
	since = fl.sess.Collections()
	seen := map[ids.BlockName]bool{}
	for i := range ops {
		for _, e := range ops[i].Extents {
			if e.Block == nil || seen[*e.Block] {
				continue
			}
			seen[*e.Block] = true
			b, ok := fl.packed[*e.Block]
			if !ok {
				return 0, errs.E(errs.Corrupt, "store blocks again", "", "%x was not stored by this flush", e.Block[:8])
			}
			if _, err := fl.store(ctx, s, fl.cfg.Blocks.PutAgain, b.AppendTo(nil)); err != nil {
				return 0, errs.Wrap(err, "store blocks again", "")
			}
		}
	}
	return since, nil
}

// Bases calls yield for the blocks of all files that have unflushed changes or may have dirty mappings. If those
// changes are lost, other nodes may change the file, so the underlying content is quarantined with them. Bases
// returns class Busy while changes are being quarantined.
func (t *Tree) Bases(yield func(ids.BlockName) bool) error {
	for _, c := range t.clients() {
		ins := c.inodes.all()
		for _, in := range ins {
			in.mu.Lock()
			changing := in.hold.Mode() == server.Write || !in.changes.Pending.Empty() || !in.changes.Flushing.Empty() || in.changes.Late != nil
			if changing && in.content.protected() {
				for b := range in.content.extents.Blocks() {
					if !yield(b) {
						break
					}
				}
			}
			in.mu.Unlock()
		}
		if c.sess.Losing() { // checked last, because withdrawn changes were not seen
			return errs.E(errs.Busy, "look for blocks", "", "changes are being set aside")
		}
	}
	return nil
}
