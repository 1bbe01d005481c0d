package meta

import (
	"encoding/binary"
	"hash/crc32"
	"slices"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/kv"
)

const (
	// journalPart sets the journal's length: 1/journalPart of the volume's blocks. A reader that is further behind
	// pays at most journalPart keys for each change that it has missed, by listing all blocks.
	journalPart = 4
	// journalLeast is the journal's least length in changes, 590 kB.
	journalLeast = 1 << 14
	// journalRecord is the most changes in one record.
	journalRecord = 256
	// checksumBits is how many low bits of a sequence number are a checksum of the journal up to there. The other bits
	// are the position. A forced recovery can repeat a position, but with other changes before it.
	checksumBits = 24
	// changeLen is the bytes of an encoded BlockChange.
	changeLen = nameLen + 4
)

// releasedFlag marks the size of a released block.
const releasedFlag = 0x8000_0000

// BlockChange says that a block has gained its first reference, or has lost its last one. A block that did both in one
// command is only released.
type BlockChange struct {
	Name     ids.BlockName `cbor:"1,keyasint"`
	Size     uint32        `cbor:"2,keyasint,omitempty"` // the block has at least so many bytes
	Released bool          `cbor:"3,keyasint,omitempty"`
}

func position(seq uint64) uint64 { return seq >> checksumBits }

// advance returns the sequence number of the encoded change that follows seq.
func advance(seq uint64, change []byte) uint64 {
	const mask = 1<<checksumBits - 1
	return (position(seq)+1)<<checksumBits | uint64(crc32.Update(uint32(seq&mask), crc32.IEEETable, change))&mask
}

// journal appends changes. A record has the sequence number before its first change, and its key the last position.
func (x *indexer) journal(changes []BlockChange) {
	for some := range slices.Chunk(changes, journalRecord) {
		v := binary.BigEndian.AppendUint64(make([]byte, 0, 8+len(some)*changeLen), x.Head)
		for _, c := range some {
			if c.Released {
				c.Size |= releasedFlag
			}
			v = binary.BigEndian.AppendUint32(append(v, c.Name[:]...), c.Size)
			x.Head = advance(x.Head, v[len(v)-changeLen:])
		}
		x.s.Put(x.s.Key(tagJournal, position(x.Head)), v)
	}
	// Trimming waits for a quarter more, because it leaves a range tombstone.
	if keep := max(journalLeast, x.Blocks/journalPart); position(x.Head)-x.Tail > keep+journalLeast/4 {
		tail := position(x.Head) - keep
		x.s.EraseRange(x.s.Key(tagJournal, x.Tail), x.s.Key(tagJournal, tail+1))
		x.Tail = tail
	}
}

// breakJournal makes all earlier sequence numbers stale.
func (x *indexer) breakJournal() {
	x.Head = advance(x.Head, binary.BigEndian.AppendUint64(nil, x.entry))
	x.Tail = position(x.Head)
}

// BlockSequence returns the sequence number of the last change. Sequence numbers rise, but not by one. A new volume
// starts at 0.
func (v View) BlockSequence() (_ uint64, err error) {
	defer kv.Catch(&err)
	return v.s.index().Head, nil
}

// BlockChanges returns up to limit changes that follow a sequence number, and the number of the last of them. It fails
// with class Stale if the journal lacks that number: it was trimmed, predates a build of the index, or belongs to a
// history that a forced recovery has discarded.
func (v View) BlockChanges(after uint64, limit int) (changes []BlockChange, next uint64, err error) {
	defer kv.Catch(&err)
	s := &v.s
	head := s.index().Head
	if after == head {
		return nil, after, nil
	}
	next, found, broken := after, false, false
	s.Scan(s.Key(tagJournal, position(after)+1), kv.After(s.Key(tagJournal)), func(_, val []byte) bool {
		if broken = len(val)%changeLen != 8; broken {
			return false
		}
		seq := binary.BigEndian.Uint64(val)
		for c := range slices.Chunk(val[8:], changeLen) {
			mine := position(seq) >= position(after)
			if broken = mine && seq != next; broken {
				return false
			}
			if found = mine; mine && len(changes) >= limit {
				return false
			}
			if seq = advance(seq, c); mine {
				size := binary.BigEndian.Uint32(c[nameLen:])
				changes, next = append(changes, BlockChange{ids.BlockName(c), size &^ releasedFlag, size&releasedFlag != 0}), seq
			}
		}
		return true
	})
	if broken || !found || len(changes) < limit && next != head {
		return nil, after, errs.E(errs.Stale, "read block journal", "", "it lacks sequence number %d", after)
	}
	return changes, next, nil
}
