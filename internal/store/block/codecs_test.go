package block

import (
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/store/erasure"
	"github.com/unum-os/unum/internal/store/segment/segmenttest"
)

// The shared codecs make their channels at the first use, which must be outside a synctest bubble.
func init() {
	segmenttest.PrepareCodecs()
	p, name := erasure.NewPayload(twoOne.Form(true), make([]byte, 999)), ids.BlockName{}
	shards, _ := erasure.Parse(name, append(p.Shard(name, 0), p.Shard(name, 1)...))
	if _, _, err := erasure.Decode(shards, nil); err != nil {
		panic(err)
	}
}
