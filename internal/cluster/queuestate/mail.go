package queuestate

import (
	"strings"

	"github.com/unum-os/unum/internal/base/ids"
)

// MaxNotices bounds the notices that wait to be sent. Further ones are only counted.
const MaxNotices = 10_000

// Mail says who is told about a submission, and when.
type Mail struct {
	To       string `cbor:"1,keyasint,omitempty"` // addresses, separated by commas
	On       Events `cbor:"2,keyasint,omitempty"`
	EachTask bool   `cbor:"3,keyasint,omitempty"` // of an array, instead of the whole
	Notify   bool   `cbor:"4,keyasint,omitempty"` // the owner gets a notice; To may then be empty
}

// Events is a set of things that happen to a job.
type Events uint8

// The events.
const (
	OnBegin Events = 1 << iota
	OnEnd
	OnFailure // any end other than Completed and Cancelled
	OnRequeue
	OnTimeout
)

// Notice is a mail that has yet to be sent. The state machine stores it with the change that it tells of, so a change of
// leader loses none.
type Notice struct {
	Number uint64  `cbor:"1,keyasint"`
	Time   int64   `cbor:"2,keyasint"`
	To     string  `cbor:"3,keyasint"`
	Event  Events  `cbor:"4,keyasint"` // OnBegin, OnRequeue, or OnEnd with those that the outcome adds
	Job    ids.Job `cbor:"5,keyasint"` // the submission
	Index  *uint32 `cbor:"6,keyasint,omitempty"`
	Name   string  `cbor:"7,keyasint,omitempty"`

	Outcome Outcome `cbor:"8,keyasint,omitempty"`
	Code    int32   `cbor:"9,keyasint,omitempty"`
	Ran     int64   `cbor:"10,keyasint,omitempty"`
	Text    string  `cbor:"11,keyasint,omitempty"`

	User *uint32 `cbor:"14,keyasint,omitempty"` // if set, it goes to this user's notices instead of To

	// These are set at the end of a whole array.
	Tasks     uint32 `cbor:"12,keyasint,omitempty"`
	Completed uint32 `cbor:"13,keyasint,omitempty"`
}

// MailsTasks reports whether notices are about single tasks. Otherwise they are about a whole array.
func (s *Submission) MailsTasks() bool { return s.Mail.EachTask || len(s.Array) == 0 }

// Notice returns a notice about one task, or about the whole submission if job is its ID.
func (s *Submission) Notice(job ids.Job, event Events, text string) Notice {
	n := Notice{To: s.Mail.To, Event: event, Job: s.ID, Name: s.Name, Text: text}
	if task, ok := s.TaskOf(job); ok && len(s.Array) > 0 {
		n.Index = new(s.Array.At(task))
	}
	return n
}

// EndNotice returns the notice of a task's end.
func (s *Submission) EndNotice(r *Record) Notice {
	n := s.Notice(r.Job, OnEnd, r.Text)
	if n.Outcome, n.Code, n.Ran = r.Outcome, r.Code, r.Ran; r.Signal != 0 {
		n.Code = signalBase + r.Signal
	}
	if r.Outcome != Completed && r.Outcome != Cancelled {
		n.Event |= OnFailure
	}
	if r.Outcome == Timeout {
		n.Event |= OnTimeout
	}
	return n
}

// Summary returns the notice of a whole submission's end. firstBad is the Record of FirstFailure or else FirstBad, or zero.
func (s *Submission) Summary(firstBad Record) Notice {
	r := Record{Job: s.ID, Outcome: firstBad.Outcome, Code: firstBad.Code, Signal: firstBad.Signal, Text: firstBad.Text}
	switch {
	case s.Succeeded():
		r.Outcome = Completed
	case r.Outcome != 0:
	case strings.HasPrefix(s.Text, "cancelled"):
		r.Outcome, r.Text = Cancelled, s.Text
	default: // the scheduler has dropped its tasks
		r.Outcome, r.Text = Failed, s.Text
	}
	n := s.EndNotice(&r)
	if len(s.Array) > 0 {
		n.Tasks, n.Completed = s.Tasks(), s.Completed
	}
	return n
}
