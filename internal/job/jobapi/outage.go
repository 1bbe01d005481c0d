package jobapi

import "time"

const (
	// NoticeAfter is how long a command waits for an outage to pass before it says so.
	NoticeAfter = 5 * time.Second
	// MinLease is the lease of an attached job without patience.
	MinLease = 3 * time.Second
	// LeaseMargin is how much longer than its lease an attached job is waited for.
	LeaseMargin = time.Second
)

// Lease returns how long an attached job lives without contact with its home.
func Lease(patience time.Duration) time.Duration { return max(MinLease, patience) }

// GiveUpAfter returns how long a caller waits for contact with an attached job. The job is dead by then, even if
// the rates of the two clocks differ by 0.1%.
func GiveUpAfter(patience time.Duration) time.Duration {
	return Lease(patience) + LeaseMargin + patience/1000
}

// Status is news about the contact with a command, for a caller that has set Ask.Patient. At most one field is set.
// An empty Status answers Tell.Ping.
type Status struct {
	// Location says where to reattach. A command cannot start before its caller has one, so a caller that loses its
	// daemon earlier may repeat the request. A Location without a job restores that state.
	Location *Again `cbor:"1,keyasint,omitempty"`
	// Waiting names what has delayed the command for NoticeAfter, or is empty when the delay is over.
	Waiting *string `cbor:"2,keyasint,omitempty"`
	// Delivered confirms a Tell.Seq.
	Delivered uint64 `cbor:"3,keyasint,omitempty"`
}
