package block

import (
	"sync/atomic"
	"time"

	"github.com/unum-os/unum/internal/base/ids"
)

// RepairStatus reports what this node lacks, and how far repair has come.
type RepairStatus struct {
	*env
	local     *localStore
	ledger    *Ledger
	list      *repairList
	journals  *Journals
	inventory *Inventory

	restore atomic.Pointer[Restore] // as run last computed it
}

// RepairTotals counts since New.
type RepairTotals struct {
	Pieces  uint64 // restored by repair, or by a get
	Bytes   uint64 // of those pieces
	Damaged uint64 // local pieces found damaged
}

// Totals returns the counts.
func (rs *RepairStatus) Totals() RepairTotals {
	pieces, bytes := rs.list.totals()
	return RepairTotals{Pieces: pieces, Bytes: bytes, Damaged: rs.ledger.damagedPieces()}
}

// Missing returns how many blocks are known to be missing here.
func (rs *RepairStatus) Missing() int {
	missing, _ := rs.list.tallies()
	return missing.n
}

// MissingFor returns how many blocks are known to be missing here, as Missing,
// and for how long there have been any.
func (rs *RepairStatus) MissingFor() (n int, since time.Duration) {
	missing, _ := rs.list.tallies()
	return missing.read()
}

// LostFor returns how many blocks this node should hold of which no node has a good copy, and for how long there have
// been any. For a while, that may include blocks that no file references any more.
func (rs *RepairStatus) LostFor() (n int, since time.Duration) {
	_, lost := rs.list.tallies()
	return lost.read()
}

// Whole reports whether this node has every piece that it should hold, as far as it has heard of the volumes' changes.
// See Journals.CatchUp.
func (rs *RepairStatus) Whole() bool {
	_, unread := rs.unseen() // first, because what it has read by then is on the list
	return !unread && rs.list.drained()
}

// Behind reports whether this node may lack blocks that it should hold. Unlike Whole, it ignores new blocks that
// may still be on their way from their writer.
func (rs *RepairStatus) Behind() bool {
	old, _ := rs.unseen()
	return old || rs.list.behind()
}

// coming reports whether a block that is not here is on repair's list, or may be soon.
func (rs *RepairStatus) coming(name ids.BlockName) bool {
	_, unread := rs.unseen()
	return unread || rs.list.mayList(name)
}

// unseen reports whether pieces may be missing that this node does not want yet: of any age, or at least of the latest
// writes.
func (rs *RepairStatus) unseen() (old, recent bool) {
	old, recent = rs.journals.lag(rs.cfg.Placement())
	pending := rs.inventory.pending()
	return old || pending, recent || pending
}
