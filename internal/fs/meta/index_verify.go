package meta

import (
	"bytes"
	"fmt"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/kv"
)

// VerifyReferences reads up to limit keys, and looks up in the index each reference that they hold. It starts at the
// position from, of which nil is the first, and returns the next position, or nil at the end. lacking describes the
// first reference that the index does not have.
//
// Unlike Check, it needs one moment only for each call, and finds only the faults that can make a block look unused.
// It fails with class Busy while the index is being built.
func (v View) VerifyReferences(from []byte, limit int) (lacking string, next []byte, err error) {
	defer kv.Catch(&err)
	s := &v.s
	s.index()
	keys, size := 0, 0
	recorded := map[ids.BlockName]bool{} // neighbouring extents share blocks
	for _, tag := range sourceTags[1:] {
		if len(from) > 0 && tag < from[0] {
			continue
		}
		source := []byte{tag}
		s.Scan(s.whole([]byte(max(string(from), string(source)))), kv.After(s.Key(tag)), func(k, value []byte) bool {
			if source = append(source[:1], k...); keys >= limit || size >= stepBytes {
				next = source
				return false
			}
			if keys, size = keys+1, size+len(value); !isSource(source) {
				return true
			}
			if r, holds, _ := referenceOf(source, value); holds {
				recorded[r.name] = recorded[r.name] || s.blockRecord(&r.name).References > 0
				if span, _ := s.Get(s.blockKey(&r.name, source)); !bytes.Equal(span, r.value()) || !recorded[r.name] {
					lacking = fmt.Sprintf("the reference of key %x to block %x", source, r.name[:8])
				}
			}
			return lacking == ""
		})
		if lacking != "" || next != nil {
			break
		}
	}
	return lacking, next, nil
}
