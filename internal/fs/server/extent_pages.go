package server

import (
	"github.com/unum-os/unum/internal/fs/meta"
)

// ExtentSize is what an extent counts toward ExtentsRequest.Size, apart from its inline data.
const ExtentSize = 64

// page answers the request. Whatever it asks for, the reply ends at maxExtents, or once it has mostInline bytes of
// inline data.
func (q *ExtentsRequest) page(v meta.View, mostInline int) (r ExtentsReply, err error) {
	inline, enough := 0, false
	err = v.WalkExtents(q.Ino, q.From, func(e meta.Extent) bool {
		if r.More = enough; r.More {
			return false
		}
		r.Extents, inline = append(r.Extents, e), inline+len(e.Data)
		enough = len(r.Extents) == maxExtents || inline >= mostInline ||
			q.Size > 0 && e.End() >= q.To && uint64(len(r.Extents)*ExtentSize+inline) >= uint64(q.Size)
		return true
	})
	return r, err
}
