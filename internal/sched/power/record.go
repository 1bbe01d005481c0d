// Package power decides which nodes sleep and which wake. It does no I/O and reads no clock.
//
// A node goes through four phases. The controller starts a drain, cancels it, starts a waking and gives it up. Only the
// node itself says that it is asleep, or awake after that.
//
//	Awake ⇄ Draining → Asleep ⇄ Waking
//	  ↑──────────────────┴────────┘
//
// Invariants:
//   - A node that stores files, votes, or is in use by its owner is never drained.
//   - A node is drained only after it has been awake and dispensable for Settings.Idle, and only if the others are then
//     well below the load that wakes a node. A steady load therefore leads to a steady set of nodes.
//   - Every decision has a reason.
package power

import (
	"net/netip"
	"time"
)

// Settings are the administrator's choices. They are stored in the cluster state.
type Settings struct {
	Auto bool `cbor:"1,keyasint,omitempty"`
	// Idle is how long a node must have been dispensable before it sleeps.
	Idle time.Duration `cbor:"2,keyasint"`
	// Timeout is how long a node may take to suspend or to wake.
	Timeout time.Duration `cbor:"3,keyasint"`
}

const (
	// DefaultIdle outlasts the pause between two runs of a person who edits and tests.
	DefaultIdle = 10 * time.Minute
	// DefaultTimeout lets a server that was switched off pass its self-test and boot.
	DefaultTimeout = 5 * time.Minute
)

// Phase is a node's place in the cycle. The values are stored, and appear in JSON.
type Phase string

// The phases. Only a node that is awake takes jobs.
const (
	Awake    Phase = ""
	Draining Phase = "draining"
	Asleep   Phase = "asleep"
	Waking   Phase = "waking"
)

// String returns the phase's name.
func (p Phase) String() string {
	if p == Awake {
		return "awake"
	}
	return string(p)
}

// Record is a node's entry in the cluster state. The zero value is that of a node that has never slept.
type Record struct {
	Phase  Phase  `cbor:"1,keyasint,omitempty"`
	Reason string `cbor:"2,keyasint,omitempty"` // for entering the phase
	Since  int64  `cbor:"3,keyasint,omitempty"` // Unix nanoseconds; only displayed
	Manual bool   `cbor:"4,keyasint,omitempty"` // an administrator put it to sleep
	// Failure completes a sentence about a node that did not suspend or wake. It stays until an administrator clears it.
	Failure string `cbor:"5,keyasint,omitempty"`
	Target  Target `cbor:"6,keyasint,omitzero"` // as of its last sleep
}

// Target says how to wake a node.
type Target struct {
	Addr netip.Addr `cbor:"1,keyasint"`
	MAC  string     `cbor:"2,keyasint,omitempty"` // empty: a command wakes it
}

// Summary is the part of a node's record that all members see.
type Summary struct {
	Phase   Phase  `cbor:"1,keyasint,omitempty"`
	Failure string `cbor:"2,keyasint,omitempty"`
}
