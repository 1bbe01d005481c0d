package state

import (
	"hash/maphash"

	"github.com/unum-os/unum/internal/cluster/kv"
)

var membersSeed = maphash.MakeSeed()

// MembersSum returns a hash of the members, which costs far less than decoding them. It is valid within this process.
func (v View) MembersSum() (sum uint64, err error) {
	defer kv.Catch(&err)
	var h maphash.Hash
	h.SetSeed(membersSeed)
	lo := v.s.Key(tagMember)
	v.s.Scan(lo, kv.After(lo), func(_, value []byte) bool {
		h.Write(value)
		return true
	})
	return h.Sum64(), nil
}
