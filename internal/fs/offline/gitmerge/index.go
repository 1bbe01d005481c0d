package gitmerge

import (
	"bytes"
	"crypto/sha1"
	"crypto/sha256"
	"encoding/binary"
	"strings"
)

// The layout of an index, from gitformat-index(5). Sizes and offsets are in bytes.
const (
	indexHeader   = 12     // signature, version and number of entries
	statSize      = 40     // of the cached result of stat that begins an entry
	modeOffset    = 24     // within that
	extendedFlags = 0x4000 // an entry has two more bytes of flags
)

// IndexTime is the modification time, in nanoseconds, for an index that is written here. Git then compares the contents
// of all files once, instead of trusting the times that the index has cached.
const IndexTime = 1_000_000_000

// staged returns what an index stages, without the caches that "git status" rewrites. An index that it does not
// understand is returned whole.
func staged(index string) string {
	if x, ok := readIndex(index); ok {
		return strings.Join(x.entries, "") + x.required
	}
	return index
}

// entrySet returns nil unless each entry has a meaning by itself.
func entrySet(index string) map[string]bool {
	x, ok := readIndex(index)
	if !ok || x.compressed || x.required != "" {
		return nil
	}
	set := map[string]bool{}
	for _, e := range x.entries {
		set[e] = true
	}
	return set
}

type parsedIndex struct {
	entries    []string // without their caches
	required   string   // the extensions that are not optional
	compressed bool     // each name builds on the one before
}

func readIndex(index string) (parsedIndex, bool) {
	if x, ok := parseIndex([]byte(index), sha1.Size); ok {
		return x, true
	}
	return parseIndex([]byte(index), sha256.Size)
}

func parseIndex(b []byte, hashSize int) (x parsedIndex, ok bool) {
	if len(b) < indexHeader+hashSize || string(b[:7]) != "DIRC\x00\x00\x00" || b[7] < 2 || b[7] > 4 {
		return x, false
	}
	var out strings.Builder
	compressed, count := b[7] == 4, binary.BigEndian.Uint32(b[8:])
	b = b[indexHeader : len(b)-hashSize]
	for range count {
		size := entrySize(b, hashSize, compressed)
		if size == 0 || size > len(b) {
			return x, false
		}
		x.entries = append(x.entries, string(b[modeOffset:modeOffset+4])+string(b[statSize:size]))
		b = b[size:]
	}
	for len(b) >= 8 {
		size := 8 + uint64(binary.BigEndian.Uint32(b[4:]))
		if size > uint64(len(b)) {
			return x, false
		}
		if b[0] < 'A' || b[0] > 'Z' { // not an optional extension
			out.Write(b[:size])
		}
		b = b[size:]
	}
	x.required, x.compressed = out.String(), compressed
	return x, len(b) == 0
}

// entrySize returns 0 if b does not begin with an entry.
func entrySize(b []byte, hashSize int, compressed bool) int {
	name := statSize + hashSize + 2
	if len(b) < name {
		return 0
	}
	if binary.BigEndian.Uint16(b[name-2:])&extendedFlags != 0 {
		name += 2
	}
	for more := compressed; more && name < len(b); name++ { // a number of variable length
		more = b[name]&0x80 != 0
	}
	length := bytes.IndexByte(b[min(name, len(b)):], 0)
	switch {
	case length < 0:
		return 0
	case compressed:
		return name + length + 1
	}
	return (name + length + 8) &^ 7
}
