package server

import (
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/change"
)

// Methods for file events; see docs/internals/watching.md.
const (
	MethodReport  = "vice.report"   // ReportRequest -> Empty
	MethodWatch   = "vice.watch"    // WatchRequest -> WatchReply
	MethodSurvey  = "vice.survey"   // SurveyRequest -> SurveyReply
	MethodWatched = "venus.watched" // WatchedRequest -> Empty; a callback
)

const (
	// WatchWait is how long the leader holds a WatchRequest for which it has no events.
	WatchWait = 15 * time.Second
	// MaxWatchChanges bounds each list of a WatchRequest or a SurveyRequest.
	MaxWatchChanges = 4096
)

// ReportRequest carries the events of committed changes.
type ReportRequest struct {
	Caller
	Events []byte        `cbor:"3,keyasint,omitempty"`
	Now    clock.Instant `cbor:"4,keyasint"` // on the clock of the events
	Lost   bool          `cbor:"5,keyasint,omitempty"`
	More   bool          `cbor:"6,keyasint,omitempty"` // another report will follow
	Filter uint32        `cbor:"7,keyasint,omitempty"` // the Sum of the client's
}

// WatchedRequest tells a writer which events it should report at once.
type WatchedRequest struct {
	Caller
	Filter change.Filter `cbor:"3,keyasint,omitempty"`
}

// WatchRequest changes the session's subscription and returns its next events. Without changes, it waits for some.
type WatchRequest struct {
	Caller
	Stream uint64      `cbor:"3,keyasint"`           // random; a new one replaces the subscription
	Seq    uint64      `cbor:"4,keyasint"`           // counts the stream's requests from 1
	Ack    uint64      `cbor:"5,keyasint,omitempty"` // Seq of the last one whose reply has arrived
	Add    []Watch     `cbor:"6,keyasint,omitempty"`
	Remove []ids.Inode `cbor:"7,keyasint,omitempty"`
}

// Watch adds an inode to a subscription.
type Watch struct {
	Ino ids.Inode `cbor:"1,keyasint"`
	// Age asks for the events of so long ago too. With 0, the subscription has all that are reported from now on.
	Age time.Duration `cbor:"2,keyasint,omitempty"`
	// Again includes those past events that the node's kernel has raised itself.
	Again bool `cbor:"3,keyasint,omitempty"`
	// Stays are those of the job that alone watches the inode. The events that it has read count as Local.
	Stays []change.Stay `cbor:"4,keyasint,omitempty"`
}

// WatchReply answers a WatchRequest.
type WatchReply struct {
	Unknown bool   `cbor:"1,keyasint,omitempty"` // the leader does not know the stream
	Events  []byte `cbor:"2,keyasint,omitempty"`
	Gap     bool   `cbor:"3,keyasint,omitempty"` // events of the subscription may be missing
	// Complete, unless 0, is the age beyond which events of the added watches may be missing.
	Complete time.Duration `cbor:"4,keyasint,omitempty"`
}

// SurveyRequest asks for the committed state of inodes and their entries, without leases.
type SurveyRequest struct {
	Caller
	Inos  []ids.Inode `cbor:"3,keyasint"`
	After string      `cbor:"4,keyasint,omitempty"` // skips entries of the first
}

// SurveyReply describes the first inodes of the request, in order.
type SurveyReply struct {
	Found []Surveyed `cbor:"1,keyasint"`
	More  bool       `cbor:"2,keyasint,omitempty"` // the last has more entries
}

// Surveyed is an inode with its entries. Self.Ino is 0 if it no longer exists.
type Surveyed struct {
	Self    FileState   `cbor:"1,keyasint"`
	Entries []FileState `cbor:"2,keyasint,omitempty"`
	Denied  bool        `cbor:"3,keyasint,omitempty"`
}

// FileState is what reveals the change of a file.
type FileState struct {
	Name  string    `cbor:"1,keyasint,omitempty"`
	Ino   ids.Inode `cbor:"2,keyasint"`
	Type  uint32    `cbor:"3,keyasint"` // S_IFMT bits
	Mtime int64     `cbor:"4,keyasint,omitempty"`
	Ctime int64     `cbor:"5,keyasint,omitempty"`
	Btime int64     `cbor:"6,keyasint,omitempty"`
	Open  bool      `cbor:"7,keyasint,omitempty"` // it may be incomplete
}
