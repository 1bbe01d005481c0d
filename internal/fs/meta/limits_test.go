package meta

import (
	"testing"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
)

// A volume that has used all its inode numbers refuses new files, and its other files stay writable.
func TestLimitOfInodeNumbers(t *testing.T) {
	r := newReplica(t)
	defer r.close()
	f := r.create(1, "f", sIFREG)
	s := newStore(r.db, r.db, space)
	const last = ids.Inode(1<<40 - 1)
	count := s.counters()
	count.Next = last
	s.Put(s.Key(tagCounters), wire.MustMarshal(count))
	r.refuse(Op{Kind: OpReserve, Len: 2}, errs.NoSpace)
	if ino := r.create(1, "last", sIFREG); ino != last {
		t.Errorf("the last file has number %d", ino)
	}
	r.refuse(Op{Kind: OpCreate, Parent: 1, Name: "more", Mode: sIFREG}, errs.NoSpace)
	r.must(Op{Kind: OpWrite, Ino: f, Extents: []Extent{{Len: 1, Data: []byte{1}}}})
	flawless(t, r.view())
}
