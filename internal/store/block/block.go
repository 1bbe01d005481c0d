package block

import (
	"context"
	"fmt"

	"lukechampine.com/blake3"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/store/claims"
	"github.com/unum-os/unum/internal/store/erasure"
	"github.com/unum-os/unum/internal/store/segment"
)

// NameOf returns the name of data in the volume with that key.
func NameOf(key [32]byte, data []byte) ids.BlockName {
	var n ids.BlockName
	h := blake3.New(len(n), key[:])
	h.Write(data)
	h.Sum(n[:0])
	return n
}

// Matches reports whether data is the block or shard of that name.
func Matches(key [32]byte, name segment.Name, data []byte) bool {
	return erasure.Intact(name, data) || NameOf(key, data) == ids.BlockName(name)
}

// Need returns how many replicas must have a block: a majority. If a witness votes, one of two
// suffices while the other is dead, because the metadata that references the block can still
// change then, and must not wait for the dead node.
func Need(replicas, live int, witnessed bool) int {
	if replicas == 2 && live == 1 && witnessed {
		return 1
	}
	return replicas/2 + 1
}

// short returns enough of a name for a message.
func short(n ids.BlockName) string { return fmt.Sprintf("%x", n[:8]) }

// ref is a block as one volume uses it.
type ref struct {
	of   ids.Volume
	name ids.BlockName
}

func namesOf(refs []ref) []ids.BlockName {
	names := make([]ids.BlockName, len(refs))
	for i, r := range refs {
		names[i] = r.name
	}
	return names
}

// blockOf returns the kind of a stored piece and its block's name, of which a shard has only the stem.
func blockOf(piece segment.Name) (ids.BlockName, erasure.Kind) {
	k := erasure.KindOf(piece)
	if k.Form == 0 {
		return piece, k
	}
	return claims.Stem(k.Name(piece)), k
}

// gaveUp is the error of a caller whose context has ended.
func gaveUp(ctx context.Context, op string, name ids.BlockName) error {
	if context.Cause(ctx) == context.DeadlineExceeded {
		return errs.E(errs.Timeout, op, short(name), "no answer in time")
	}
	return errs.E(errs.Interrupted, op, short(name), "%w", context.Cause(ctx))
}
