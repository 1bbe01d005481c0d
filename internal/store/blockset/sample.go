// Package blockset estimates the size of a set of blocks in bounded memory.
package blockset

import (
	"encoding/binary"

	"github.com/unum-os/unum/internal/base/ids"
)

// sampled is how many blocks a Sample remembers at most, about 2 MB: so many it counts exactly,
// more to one in a hundred or so.
const sampled = 1 << 15

// Sample counts different blocks and their bytes, however many there are: of many it remembers
// those alone whose names, which are hashes, end in some zeros. The zero value is ready.
type Sample struct {
	zeros  uint
	blocks map[ids.BlockName]uint32 // how long each is
	bytes  uint64
}

// Takes reports whether adding a block of that name would change anything, or has.
func (s *Sample) Takes(b ids.BlockName) bool {
	return binary.BigEndian.Uint64(b[len(b)-8:])&(1<<s.zeros-1) == 0
}

// Add counts a block that is at least so long; a second time only what it is longer.
func (s *Sample) Add(b ids.BlockName, long uint32) {
	if !s.Takes(b) {
		return
	}
	if s.blocks == nil {
		s.blocks = map[ids.BlockName]uint32{}
	}
	if was := s.blocks[b]; long > was || was == 0 {
		s.blocks[b] = long
		s.bytes += uint64(long - was)
	}
	for len(s.blocks) > sampled {
		s.zeros++
		for b := range s.blocks {
			if !s.Takes(b) {
				s.Drop(b)
			}
		}
	}
}

// Drop counts a block no more.
func (s *Sample) Drop(b ids.BlockName) {
	s.bytes -= uint64(s.blocks[b])
	delete(s.blocks, b)
}

// Count returns how many there are, and their bytes.
func (s *Sample) Count() (blocks, bytes uint64) {
	return uint64(len(s.blocks)) << s.zeros, s.bytes << s.zeros
}
