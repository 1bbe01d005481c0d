package change

import (
	"slices"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
)

// MaxStays bounds the stays of a job. Only those of the last seconds matter.
const MaxStays = 4

// Stay is a time in which a job ran on a node. The job has read the events that this node's kernel raised for its own
// programs then, because a job with unread events cannot be saved.
type Stay struct {
	Node ids.Node      `cbor:"1,keyasint"`
	From clock.Instant `cbor:"2,keyasint"` // on that node's clock, like To
	To   clock.Instant `cbor:"3,keyasint"`
	Wall int64         `cbor:"4,keyasint"` // the time of day at To, in Unix nanoseconds
}

// raising says which node's kernel has raised an event by itself, and when on that node's clock. It is zero if none has.
type raising struct {
	node ids.Node
	at   clock.Instant
}

// ReadBy reports whether all the watchers that need a merged event have read it. stays returns the stays of an
// inode's watchers, and whether there are any who need the event.
func (e *Event) ReadBy(stays func(ids.Inode) ([]Stay, bool)) (read bool) {
	covers := func(s Stay) bool { return s.Node == e.raised.node && s.From <= e.raised.at && e.raised.at <= s.To }
	for _, ino := range e.inodes() {
		if list, needed := stays(ino); needed {
			if read = slices.ContainsFunc(list, covers); !read {
				return false
			}
		}
	}
	return read
}
