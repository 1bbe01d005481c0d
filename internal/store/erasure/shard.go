package erasure

import (
	"bytes"
	"encoding/binary"
	"hash/crc32"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
)

const (
	// headerSize is the length of a shard's header in bytes; see docs/internals/formats.md.
	headerSize = 32
	magic      = "USH1"
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// Source identifies a payload. Only shards with equal sources can be combined.
type Source struct {
	Form       Form
	Compressed bool
	Length     uint32
	Sum        uint32 // CRC-32C
}

func (s Source) partSize() int { return (int(s.Length) + s.Form.K() - 1) / s.Form.K() }

// Shard is a parsed shard.
type Shard struct {
	Source
	Row  byte
	Data []byte
}

// seal fills in the header of b, which already has the shard's data.
func seal(b []byte, block ids.BlockName, s Source, row byte) {
	copy(b, magic)
	b[8], b[9] = byte(s.Form), row
	if s.Compressed {
		b[10] = 1
	}
	binary.LittleEndian.PutUint32(b[12:], s.Length)
	binary.LittleEndian.PutUint32(b[16:], s.Sum)
	copy(b[20:headerSize], block[:])
	binary.LittleEndian.PutUint32(b[4:], crc32.Checksum(b[8:], castagnoli))
}

// IsShard reports whether b begins like a shard of the block. The block itself cannot, or it would contain its own hash.
func IsShard(block ids.BlockName, b []byte) bool {
	return len(b) >= headerSize && string(b[:4]) == magic && bytes.HasPrefix(block[:], b[20:headerSize])
}

// Parse reads one or more concatenated shards of a block. They refer to b.
func Parse(block ids.BlockName, b []byte) (shards []Shard, err error) {
	for len(b) > 0 || len(shards) == 0 {
		if !IsShard(block, b) {
			return nil, corrupt("it is not a shard of this block")
		}
		s := Source{Form(b[8]), b[10] == 1, binary.LittleEndian.Uint32(b[12:]), binary.LittleEndian.Uint32(b[16:])}
		if k := s.Form.K(); k < 2 || k > MaxK || b[10] > 1 || b[11] != 0 || s.Length > ids.MaxBlock {
			return nil, corrupt("invalid header")
		}
		end := headerSize + s.partSize()
		if end > len(b) || crc32.Checksum(b[8:end], castagnoli) != binary.LittleEndian.Uint32(b[4:]) {
			return nil, corrupt("checksum mismatch")
		}
		shards, b = append(shards, Shard{s, b[9], b[headerSize:end]}), b[end:]
	}
	return shards, nil
}

// Intact reports whether b is the shard that a store name denotes.
func Intact(name [32]byte, b []byte) bool {
	kind := KindOf(name)
	if kind.Form == 0 {
		return false
	}
	shards, err := Parse(kind.Name(name), b) // Name is its own inverse on the bytes that the header has
	return err == nil && len(shards) == 1 && kind == Kind{shards[0].Form, shards[0].Row}
}

// PayloadSize returns the shortest payload whose shards have this size.
func (f Form) PayloadSize(shard uint32) uint32 {
	if shard <= headerSize {
		return 0
	}
	return (shard-headerSize-1)*uint32(f.K()) + 1
}

func corrupt(why string) error { return errs.E(errs.Corrupt, "decode shard", "", "%s", why) }
