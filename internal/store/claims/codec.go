package claims

import (
	"encoding/binary"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/store/erasure"
)

const (
	tailBytes  = len(ids.BlockName{}) - erasure.HashBytes // bytes of a name after its stem
	claimBytes = 23                                       // bytes of an encoded claim; see docs/internals/formats.md

	flagQueued = 0x1
	flagWanted = 0x2
)

// Encode returns the stored form of the record, without the stem of its name.
func (r *Record) Encode() []byte {
	b := append(make([]byte, 0, tailBytes+claimBytes*len(r.Claims)), r.Name[erasure.HashBytes:]...)
	for _, c := range r.Claims {
		var flags byte
		if c.Queued {
			flags |= flagQueued
		}
		if c.Wanted {
			flags |= flagWanted
		}
		b = append(binary.BigEndian.AppendUint32(b, uint32(c.Volume)), byte(c.Kind.Form), c.Kind.Row, flags)
		b = binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(b, uint64(c.Used)), uint64(c.Changed))
	}
	return b
}

// Decode is the inverse of Encode. It fails with class Corrupt.
func Decode(stem ids.BlockName, b []byte) (Record, error) {
	r := Record{Name: stem}
	if len(b) < tailBytes || (len(b)-tailBytes)%claimBytes != 0 {
		return r, errs.E(errs.Corrupt, "decode claims", "", "a record of %d bytes", len(b))
	}
	copy(r.Name[erasure.HashBytes:], b)
	for b = b[tailBytes:]; len(b) > 0; b = b[claimBytes:] {
		c := Claim{
			Volume: ids.Volume(binary.BigEndian.Uint32(b)), Kind: erasure.Kind{Form: erasure.Form(b[4]), Row: b[5]},
			Queued: b[6]&flagQueued != 0, Wanted: b[6]&flagWanted != 0,
			Used: Stamp(binary.BigEndian.Uint64(b[7:])), Changed: Stamp(binary.BigEndian.Uint64(b[15:])),
		}
		if n := len(r.Claims); b[6] > flagQueued|flagWanted || n > 0 && compare(r.Claims[n-1], c) >= 0 {
			return r, errs.E(errs.Corrupt, "decode claims", "", "claim %d is invalid or out of order", n)
		}
		r.Claims = append(r.Claims, c)
	}
	return r, nil
}
