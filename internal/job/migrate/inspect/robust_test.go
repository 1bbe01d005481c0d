package inspect

import (
	"bytes"
	"encoding/binary"
	"testing"
)

// The memory of these tests has the head of a list at address 8, and a file from 0x1000 to 0x2000.
var robustFile = []fileRange{{0x1000, 0x2000, []byte("file")}}

func TestFindRobustFutex(t *testing.T) {
	const head, entry = 8, 32
	for name, c := range map[string]struct {
		first, pending, next int64 // next follows entry
		found                bool
	}{
		"an empty list":              {first: head},
		"a mutex elsewhere":          {first: entry, next: head},
		"a mutex in the file":        {first: 0x1020, found: true},
		"a second mutex":             {first: entry | 1, next: 0x2010, found: true},
		"a mutex before the file":    {first: 0x1010},
		"a mutex that it awaits":     {first: head, pending: 0x1020, found: true},
		"a cycle":                    {first: entry, next: entry},
		"an entry beyond all memory": {first: -8},
	} {
		mem, _ := binary.Append(nil, binary.NativeEndian, []int64{0, c.first, -32, c.pending, c.next})
		if path := findRobustFutex(bytes.NewReader(mem), head, robustFile); (path != nil) != c.found {
			t.Errorf("%s: %q", name, path)
		}
	}
}

func FuzzFindRobustFutex(f *testing.F) {
	f.Add(make([]byte, 40), uint64(8))
	f.Add([]byte{}, uint64(1<<63-1))
	f.Fuzz(func(t *testing.T, mem []byte, head uint64) { findRobustFutex(bytes.NewReader(mem), head, robustFile) })
}
