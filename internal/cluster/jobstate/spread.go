package jobstate

import (
	"fmt"
	"slices"

	"github.com/unum-os/unum/internal/base/ids"
)

// StayReason says why an invocation of a spread program ran on its job's node.
type StayReason uint8

// The reasons. Their numbers pass between nodes.
const (
	StayCheapest StayReason = iota + 1
	StayLocalPath
	StayLocalWord
	StayTooManyWords
	StayTerminal
	StayDescriptor
	StaySandbox
	StayProcessState
	StayTraced
	StayForeign
	StayOwnFiles
	StayOwnResources
	StayAllocationFull
	StayTooMany
	StayRefused
	_ // reserved
	StayOwnOutput
)

var stayReasons = [...]string{
	StayCheapest:       "this node was the cheapest",
	StayLocalPath:      "they name a device, socket or file system that other nodes cannot reach",
	StayLocalWord:      "they refer to this machine's network or processor",
	StayTooManyWords:   "they have too many arguments to check",
	StayTerminal:       "their input is a terminal; redirect it, as with < /dev/null",
	StayDescriptor:     "they inherit a descriptor that cannot be forwarded",
	StaySandbox:        "they run as another user or in a sandbox",
	StayProcessState:   "they inherit a setting that cannot be forwarded",
	StayTraced:         "they are traced by a debugger",
	StayForeign:        "they are not 64-bit programs for this processor",
	StayOwnFiles:       "the job has its own view of the files",
	StayOwnResources:   "the job has resources that exist only on its node",
	StayAllocationFull: "the job's allocation had no free CPU on another node",
	StayTooMany:        "the job had reached its limit of children on other nodes",
	StayRefused:        "no other node could start them",
	StayOwnOutput:      "they name the file that receives their own output",
}

// String returns a clause about several invocations.
func (r StayReason) String() string {
	if int(r) < len(stayReasons) && stayReasons[r] != "" {
		return stayReasons[r]
	}
	return fmt.Sprintf("of reason %d", uint8(r))
}

// SpreadCount counts the invocations of one spread program that ran on a node for the same reason.
type SpreadCount struct {
	Program string     `cbor:"1,keyasint"`
	Node    ids.Node   `cbor:"2,keyasint"`
	Reason  StayReason `cbor:"3,keyasint,omitempty"` // 0: Node is not the job's
	Example string     `cbor:"4,keyasint,omitempty"` // what was at fault in the first
	Count   uint64     `cbor:"5,keyasint"`
}

const (
	// maxSpreadCounts bounds the counts of a job. Further invocations count as those of one program, "others".
	maxSpreadCounts = 256
	// maxSpreadText bounds a count's program and its example, in bytes.
	maxSpreadText = 200
)

// CountInvocation returns a copy of counts with one more invocation like c.
func CountInvocation(counts []SpreadCount, c SpreadCount) []SpreadCount {
	c.Program, c.Example = c.Program[:min(len(c.Program), maxSpreadText)], c.Example[:min(len(c.Example), maxSpreadText)]
	same := func(o SpreadCount) bool { return o.Program == c.Program && o.Node == c.Node && o.Reason == c.Reason }
	if len(counts) >= maxSpreadCounts && !slices.ContainsFunc(counts, same) {
		c.Program = "others"
	}
	counts = slices.Clone(counts)
	if i := slices.IndexFunc(counts, same); i >= 0 {
		counts[i].Count++
		return counts
	}
	c.Count = 1
	return append(counts, c)
}
