// Package segmenttest serves the tests of packages that use a segment store.
package segmenttest

import (
	"errors"

	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/store/segment"
)

// PrepareCodecs uses the stores' shared compressor and decompressor once, which makes their channels. That must happen outside
// a synctest bubble, or the next test that uses them ends the test binary.
func PrepareCodecs() {
	store, err := segment.Open(segment.Config{Dir: "/codecs", FS: disk.NewMem(), Reserve: -1})
	if err != nil {
		panic(err)
	}
	name := segment.Name{1}
	put := store.PutPacked(name, make([]byte, 50_000))
	_, got := store.Get(name, nil)
	if err := errors.Join(put, got, store.Close()); err != nil {
		panic(err)
	}
}
