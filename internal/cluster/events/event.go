// Package events keeps a bounded history of what happened in the cluster, for people.
//
// The history has one ring of pages for each topic, so that a storm evicts only its own topic. A page is an object of
// the cluster state. Any storage node appends through its Recorder; the leader's observers use Log.Append.
//
// Invariants:
//   - A stored event never changes, and is stored once.
//   - All who append to the same state of a topic write the same page, so one compare-and-swap orders them.
//
// Failures: without a quorum, events wait in a file on their node. A crash loses those of the last few seconds.
package events

import (
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/state"
)

// Kind says what happened. Programs match it, so it never changes.
type Kind string

// The kinds.
const (
	NodeUnresponsive Kind = "node-unresponsive"
	NodeBack         Kind = "node-back"
	NodeStalled      Kind = "node-stalled"
	NodeRestarted    Kind = "node-restarted"
	QuorumLost       Kind = "quorum-lost"
	QuorumBack       Kind = "quorum-back"
	JobFrozen        Kind = "job-frozen"
	JobThawed        Kind = "job-thawed"
	JobRestarted     Kind = "job-restarted"
	JobLost          Kind = "job-lost"
	JobMoved         Kind = "job-moved"
	Failover         Kind = "failover"
	ReplicaFailed    Kind = "replica-failed"
	BlocksRepaired   Kind = "blocks-repaired"
	ChangesLost      Kind = "changes-lost"
	HealthRaised     Kind = "health-raised"
	HealthCleared    Kind = "health-cleared"
	BackupCompleted  Kind = "backup-completed"
	BackupFailed     Kind = "backup-failed"

	CertificateIssued Kind = "certificate-issued"
	CertificateFailed Kind = "certificate-failed"
)

// Topic names a ring of pages.
type Topic string

// The topics.
const (
	Outages  Topic = "outages"
	Freezes  Topic = "freezes"
	Restarts Topic = "restarts"
	Moves    Topic = "moves"
	Replicas Topic = "replicas"
	Repairs  Topic = "repairs"
	Backups  Topic = "backups"
	HTTPS    Topic = "https"
	Health   Topic = "health" // alerts send these
)

// Topics lists all topics.
var Topics = []Topic{Outages, Health, Freezes, Restarts, Moves, Replicas, Repairs, Backups, HTTPS}

// Topic returns where events of this kind are kept.
func (k Kind) Topic() Topic {
	switch k {
	case JobFrozen, JobThawed:
		return Freezes
	case JobRestarted, JobLost, Failover:
		return Restarts
	case JobMoved:
		return Moves
	case ReplicaFailed:
		return Replicas
	case BlocksRepaired:
		return Repairs
	case BackupCompleted, BackupFailed:
		return Backups
	case CertificateIssued, CertificateFailed:
		return HTTPS
	case ChangesLost, HealthRaised, HealthCleared:
		return Health
	}
	return Outages
}

// Event is one occurrence, or several similar ones.
type Event struct {
	Kind     Kind          `cbor:"1,keyasint"`
	Time     int64         `cbor:"2,keyasint"`           // Unix nanoseconds; of the first occurrence
	Node     ids.Node      `cbor:"3,keyasint,omitempty"` // that it concerns
	Jobs     []ids.Job     `cbor:"4,keyasint,omitempty"` // at most MaxJobs
	Subject  string        `cbor:"5,keyasint,omitempty"` // what else it concerns, as in "service web"
	Text     string        `cbor:"6,keyasint,omitempty"` // for all users; it should not repeat Jobs or Duration
	Duration time.Duration `cbor:"7,keyasint,omitempty"` // of what has ended; the longest of several

	// Private replaces Text for the user Owner and for administrators.
	Private string `cbor:"8,keyasint,omitempty"`
	Owner   uint32 `cbor:"9,keyasint,omitempty"`

	// These describe a health condition.
	Code     string `cbor:"10,keyasint,omitempty"`
	Severity string `cbor:"11,keyasint,omitempty"`

	// This package sets these.
	ID    uint64 `cbor:"12,keyasint"`           // random
	Count uint32 `cbor:"13,keyasint"`           // of occurrences
	Seq   uint64 `cbor:"14,keyasint,omitempty"` // position in its topic; 0: not stored yet
}

const (
	// MaxJobs bounds the jobs that one event names. Further ones are only counted.
	MaxJobs = 1000
	// MaxDistinct bounds the events of one kind in a batch. One more event stands for all the rest.
	MaxDistinct = 16
	// maxText bounds each text of an event, in bytes.
	maxText = 400
)

const variousText = "too many at once to list each cause"

// Batch collects events, and merges those that differ only in their time, duration and jobs.
type Batch []Event

// Add adds one occurrence.
func (b *Batch) Add(e Event) {
	for _, text := range []*string{&e.Subject, &e.Text, &e.Private} {
		*text = state.Cut(strings.ToValidUTF8(*text, "?"), maxText)
	}
	distinct := 0
	for i := range *b {
		x := &(*b)[i]
		if x.Kind != e.Kind {
			continue
		}
		if distinct++; distinct > MaxDistinct || x.resembles(&e) {
			x.merge(&e)
			return
		}
	}
	if distinct == MaxDistinct {
		e = Event{Kind: e.Kind, Time: e.Time, Node: e.Node, Jobs: e.Jobs, Duration: e.Duration, Text: variousText}
	}
	e.ID, e.Count, e.Jobs = rand.Uint64(), uint32(max(len(e.Jobs), 1)), slices.Clone(e.Jobs[:min(len(e.Jobs), MaxJobs)])
	*b = append(*b, e)
}

func (e *Event) resembles(x *Event) bool {
	return e.Node == x.Node && e.Subject == x.Subject && e.Text == x.Text && e.Private == x.Private && e.Owner == x.Owner && e.Code == x.Code
}

func (e *Event) merge(x *Event) {
	if e.Node != x.Node {
		e.Node = 0
	}
	e.Count += uint32(max(len(x.Jobs), 1))
	e.Time, e.Duration = min(e.Time, x.Time), max(e.Duration, x.Duration)
	e.Jobs = append(e.Jobs, x.Jobs[:min(len(x.Jobs), MaxJobs-len(e.Jobs))]...)
}
