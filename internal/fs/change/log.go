package change

import (
	"hash/crc32"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
)

// MaxReport bounds the encoded events of one report, in bytes.
const MaxReport = 1 << 20

// Log holds the events that a node has not reported yet. The zero value is empty.
type Log struct {
	Data  []byte
	Lost  bool          // events are missing
	First clock.Instant // of the oldest event

	modified map[ids.Inode]bool // since the last event of another kind
}

// Empty reports whether there is nothing to report.
func (l *Log) Empty() bool { return len(l.Data) == 0 && !l.Lost }

// Add appends an event. It merges the Modify events of a file as long as nothing else happens.
func (l *Log) Add(e *Event) {
	switch {
	case e.Kind != Modify:
		clear(l.modified)
	case l.modified[e.Ino]:
		return
	case l.modified == nil:
		l.modified = map[ids.Inode]bool{e.Ino: true}
	default:
		l.modified[e.Ino] = true
	}
	n := len(l.Data)
	if n == 0 {
		l.First = e.At
	}
	if l.Data = Append(l.Data, e); len(l.Data) > MaxReport {
		l.Data, l.Lost = l.Data[:n], true
	}
}

// Filter is a bitmap of watched inodes, with false positives. It is empty if nothing is watched.
type Filter []byte

// filterBits is the binary logarithm of a Filter's size in bits.
const filterBits = 16

func filterBit(ino ids.Inode) (index uint64, mask byte) {
	h := uint64(ino.Local()) * 0x9e3779b97f4a7c15 >> (64 - filterBits) // another site has its own number for the volume
	return h / 8, 1 << (h % 8)
}

// With adds an inode.
func (f Filter) With(ino ids.Inode) Filter {
	if len(f) == 0 {
		f = make(Filter, 1<<filterBits/8)
	}
	i, mask := filterBit(ino)
	f[i] |= mask
	return f
}

// Everything is the Filter that matches all events.
var Everything = Filter{0xff}

// Matches reports whether somebody may be waiting for an event.
func (f Filter) Matches(e *Event) bool {
	if len(f) == 0 || e.nameless() {
		return len(f) > 0
	}
	for _, ino := range e.inodes() {
		if i, mask := filterBit(ino); ino != 0 && f[i%uint64(len(f))]&mask != 0 {
			return true
		}
	}
	return false
}

// Sum identifies the Filter. It is 0 for an empty one.
func (f Filter) Sum() uint32 { return crc32.ChecksumIEEE(f) }
