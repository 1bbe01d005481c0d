package block

import (
	"slices"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/store/erasure"
)

const (
	// maxShardReply bounds the bytes of shards in one reply, below the size of a frame.
	maxShardReply = 3 << 20
	// maxDecodes bounds the combinations that are tried with one shard. The widest layout has 3,876.
	maxDecodes = 4096
)

// gathering holds the shards that one read has received.
type gathering map[erasure.Source][]erasure.Shard

// lacking returns how many more answers the read needs at least.
func (g gathering) lacking() int {
	least := 0
	for source, shards := range g {
		if n := max(source.Form.K()-len(shards), 1); least == 0 || n < least {
			least = n
		}
	}
	return max(least, 1)
}

// decode adds a shard to g, and reports whether that has restored the block, to buf if it fits.
func (rd *reader) decode(g gathering, name ids.BlockName, s erasure.Shard, buf []byte) ([]byte, erasure.Payload, bool) {
	others, k := g[s.Source], s.Form.K()
	if slices.ContainsFunc(others, func(o erasure.Shard) bool { return o.Row == s.Row }) {
		return nil, erasure.Payload{}, false
	}
	g[s.Source] = append(others, s)
	// A shard that is wrong despite its checksum fails the hash, so every choice of the earlier shards is tried.
	var data []byte
	var payload erasure.Payload
	attempts := 0
	var try func(chosen, rest []erasure.Shard) bool
	try = func(chosen, rest []erasure.Shard) bool {
		switch {
		case len(chosen)+len(rest) < k || attempts == maxDecodes:
			return false
		case len(chosen) < k:
			return try(append(chosen, rest[0]), rest[1:]) || try(chosen, rest[1:])
		}
		attempts++
		var err error
		data, payload, err = erasure.Decode(chosen, buf)
		return err == nil && NameOf(rd.cfg.Key, data) == name
	}
	if try([]erasure.Shard{s}, others) {
		return data, payload, true
	}
	if len(others) == k-1 {
		rd.badPeer.Add(1)
		rd.log.Warn("shards do not match their block's hash", "block", short(name))
	}
	return nil, erasure.Payload{}, false
}
