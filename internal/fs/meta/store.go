package meta

import (
	"encoding/binary"
	"errors"

	"github.com/cockroachdb/pebble/v2"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/kv"
)

// Tags of the key families: see the package comment. They are on disk.
const (
	tagCounters = 'c'
	tagInode    = 'i'
	tagEntry    = 'e'
	tagExtent   = 'x'
	tagXattr    = 'a'
	tagSession  = 's'
	tagDone     = 'd'
	tagKeeper   = 'o'
	tagKept     = 'p'
	tagLocks    = 'l'
	tagLocked   = 'm'
	tagReach    = 'r'
	tagAway     = 'q'
	tagSnapshot = 'v'
	tagPast     = 'k'
	tagRemains  = 'g'
	tagDomain   = 'n'
	tagRetained = 'h'
	tagAtomic   = 'b'
	tagCommit   = 't'
	tagTx       = 'u'
	tagStaged   = 'w'
	tagOutcome  = 'j'
	tagDecided  = 'f'
	tagLatest   = 'y'
	tagLoss     = 'L'
	tagFences   = 'F'

	tagIndex     = 'X'
	tagReference = 'R'
	tagJournal   = 'J'
	tagDeferred  = 'D'
	tagQueued    = 'Q'
	tagSparse    = 'S'
	tagInline    = 'I'
	tagOwner     = 'U'
	tagVersion   = 'V'
	tagName      = 'N'
)

// clearOneByOne is how many keys are deleted singly before a range tombstone is
// used: one tombstone costs every later read of its neighbourhood, many single
// ones cost space in the batch.
const clearOneByOne = 64

const stateName kv.Name = "volume state"

// store reads and writes the state of one volume. Keys that a snapshot may
// need change only through txn's set, save, delete and clear.
type store struct {
	kv.Store
	volume ids.Volume
}

func newStore(r pebble.Reader, w pebble.Writer, space Space) store {
	v, _ := space.Group().Volume()
	return store{kv.Store{Name: stateName, Reader: r, Writer: w, Prefix: space.Key()}, v}
}

// named builds a key of an inode and a name.
func (s *store) named(tag byte, ino ids.Inode, name string) []byte {
	return append(s.Key(tag, uint64(ino)), name...)
}

// wipe deletes the keys in [lo, hi).
func (s *store) wipe(lo, hi []byte) {
	n := 0
	s.Scan(lo, hi, func(k, _ []byte) bool {
		if n++; n > clearOneByOne {
			return false
		}
		s.Erase(append(lo[:len(s.Prefix)+1:len(s.Prefix)+1], k...))
		return true
	})
	if n > clearOneByOne {
		s.EraseRange(lo, hi)
	}
}

// number returns the i-th number of a key in the form that Scan passes.
func number(k []byte, i int) uint64 { return stateName.Number(k, i) }

// inode is the record of an inode.
type inode struct {
	Attr     Attr   `cbor:"1,keyasint"`
	Target   string `cbor:"2,keyasint,omitempty"` // of a symlink
	Linkable bool   `cbor:"3,keyasint,omitempty"` // made by O_TMPFILE and never named
	Xattrs   uint32 `cbor:"4,keyasint,omitempty"` // number of extended attributes
	Overhead uint64 `cbor:"5,keyasint,omitempty"` // the bytes with which its extras are counted
}

// counters is the record of what is counted.
type counters struct {
	Next   ids.Inode `cbor:"1,keyasint"` // next inode number; never reused
	Inodes uint64    `cbor:"2,keyasint"` // root and orphans included
	Bytes  uint64    `cbor:"3,keyasint"` // sum of Attr.Alloc

	Retired bool `cbor:"4,keyasint,omitempty"` // no file can be created any more

	Collections uint64 `cbor:"5,keyasint,omitempty"` // number of the last one: see Command.Collect

	// Newest is the snapshot that keeps what changes; 0: there is none. It has no inode from Below
	// on. Later are those after it that are being dropped.
	Newest  uint64    `cbor:"6,keyasint,omitempty"`
	Below   ids.Inode `cbor:"7,keyasint,omitempty"`
	Later   []uint64  `cbor:"8,keyasint,omitempty"`
	Remains uint64    `cbor:"9,keyasint,omitempty"` // how many inodes are to be taken apart

	Relocations uint64 `cbor:"10,keyasint,omitempty"` // how many Relocate commands were applied

	// As in TxCounts.
	Prepared *TxID  `cbor:"11,keyasint,omitempty"`
	Outcomes uint64 `cbor:"12,keyasint,omitempty"`
	Commits  uint64 `cbor:"13,keyasint,omitempty"`
	// AlsoPrepared continues the list that Prepared begins.
	AlsoPrepared []TxID `cbor:"20,keyasint,omitempty"`

	Mirror Mirror `cbor:"21,keyasint,omitzero"`

	Overhead uint64 `cbor:"30,keyasint,omitempty"` // sum of inode.Overhead
}

// session is the record of an open session.
type session struct {
	Node  ids.Node `cbor:"1,keyasint"`
	Nonce uint64   `cbor:"2,keyasint"`
	Acked uint64   `cbor:"3,keyasint,omitempty"` // results below are forgotten
	UID   uint32   `cbor:"5,keyasint,omitempty"` // as in OpenSession

	// Numbers are reserved for inodes that it makes, and used in order.
	Numbers []numbers `cbor:"4,keyasint,omitempty"`

	Refused int64 `cbor:"20,keyasint,omitempty"` // see Command.At
}

// numbers are those of inodes from First on, below End.
type numbers struct {
	First ids.Inode `cbor:"1,keyasint"`
	End   ids.Inode `cbor:"2,keyasint"`
}

func rootInode(v ids.Volume) inode {
	return inode{Attr: Attr{Ino: v.Root(), Mode: sIFDIR | 0o755, Nlink: 2, Version: 1, Parent: v.Root()}}
}

func (s *store) inode(ino ids.Inode) (inode, bool) {
	var n inode
	if s.Load(s.Key(tagInode, uint64(ino)), &n) {
		return n, s.then() == nil || s.then().has(&n)
	}
	if ino == s.volume.Root() {
		return rootInode(s.volume), true
	}
	return inode{}, false
}

func (s *store) counters() counters {
	c := counters{Next: s.volume.Root() + 1, Inodes: 1}
	s.Load(s.Key(tagCounters), &c)
	return c
}

// entry looks a name up; no entry has inode 0.
func (s *store) entry(dir ids.Inode, name string) (ids.Inode, uint32) {
	key := s.named(tagEntry, dir, name)
	v, ok := s.Get(key)
	if !ok {
		return 0, 0
	}
	return decodeEntry(key, v)
}

func decodeEntry(key, v []byte) (ids.Inode, uint32) {
	if len(v) != 12 {
		stateName.Fail(errs.Corrupt, key, errors.New("directory entry is not 12 bytes"))
	}
	return ids.Inode(binary.BigEndian.Uint64(v)), binary.BigEndian.Uint32(v[8:])
}

func (t *txn) setEntry(dir ids.Inode, name string, ino ids.Inode, mode uint32) {
	var v [12]byte
	binary.BigEndian.PutUint64(v[:], uint64(ino))
	binary.BigEndian.PutUint32(v[8:], mode&sIFMT)
	t.set(t.store.named(tagEntry, dir, name), v[:])
}

func (s *store) session(id ids.Session) (session, bool) {
	var v session
	ok := s.Load(s.Key(tagSession, uint64(id)), &v)
	return v, ok
}
