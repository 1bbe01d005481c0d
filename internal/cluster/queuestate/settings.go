package queuestate

import (
	"slices"
	"strings"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
)

const (
	// MaxName bounds the name of a partition, a licence or a reservation, in bytes.
	MaxName = 64
	// MaxSettingsItems bounds the partitions, the licences and the reservations, each. Every round visits them.
	MaxSettingsItems = 100
	// MaxChoices bounds the partitions that one job names.
	MaxChoices = 8
)

// Settings is what administrators have defined for the queue. It is the value of one object of the cluster state, which
// the state machine does not interpret. Each list is sorted by name.
type Settings struct {
	Partitions   []Partition   `cbor:"1,keyasint,omitempty"`
	Licenses     []Resource    `cbor:"2,keyasint,omitempty"`
	Reservations []Reservation `cbor:"3,keyasint,omitempty"`
}

// Partition is a named set of nodes with limits for its jobs. A limit of 0 means none.
type Partition struct {
	Name     string     `cbor:"1,keyasint"`
	Nodes    []ids.Node `cbor:"2,keyasint,omitempty"`
	AllNodes bool       `cbor:"3,keyasint,omitempty"`
	Default  bool       `cbor:"4,keyasint,omitempty"` // at most one partition has it
	Down     bool       `cbor:"5,keyasint,omitempty"` // it starts no jobs
	Closed   bool       `cbor:"6,keyasint,omitempty"` // it accepts no jobs

	MaxTime     int64   `cbor:"7,keyasint,omitempty"`
	DefaultTime int64   `cbor:"8,keyasint,omitempty"` // 0: MaxTime
	MaxNodes    uint32  `cbor:"9,keyasint,omitempty"`
	Groups      []Party `cbor:"10,keyasint,omitempty"` // empty: everybody may submit

	// Movable allows automatic moves of those of its jobs whose users have not chosen.
	Movable bool `cbor:"11,keyasint,omitempty"`
}

// Party is a user or a group.
type Party struct {
	ID   uint32 `cbor:"1,keyasint"` // the cluster's
	Name string `cbor:"2,keyasint"` // as the administrator wrote it
}

// Reservation keeps whole nodes for the jobs that name it.
type Reservation struct {
	Name   string     `cbor:"1,keyasint"`
	Nodes  []ids.Node `cbor:"2,keyasint,omitempty"`
	Start  int64      `cbor:"3,keyasint"`
	End    int64      `cbor:"4,keyasint"` // MaxInstant: never
	Users  []Party    `cbor:"5,keyasint,omitempty"`
	Groups []Party    `cbor:"6,keyasint,omitempty"`
}

// Partition returns nil if the settings have none of that name.
func (s *Settings) Partition(name string) *Partition {
	if i := slices.IndexFunc(s.Partitions, func(p Partition) bool { return p.Name == name }); i >= 0 {
		return &s.Partitions[i]
	}
	return nil
}

// Reservation returns nil if the settings have none of that name.
func (s *Settings) Reservation(name string) *Reservation {
	if i := slices.IndexFunc(s.Reservations, func(r Reservation) bool { return r.Name == name }); i >= 0 {
		return &s.Reservations[i]
	}
	return nil
}

// Has reports whether a node belongs to the partition.
func (p *Partition) Has(n ids.Node) bool { return p.AllNodes || slices.Contains(p.Nodes, n) }

// AllowsTime reports whether a job may have a time limit, where 0 means none.
func (p *Partition) AllowsTime(limit int64) bool {
	return p.MaxTime == 0 || limit != 0 && limit <= p.MaxTime
}

// AllowsNodes reports whether a job may have a number of nodes.
func (p *Partition) AllowsNodes(n uint32) bool { return p.MaxNodes == 0 || n <= p.MaxNodes }

// Among reports whether one of some IDs is a party's.
func Among(parties []Party, numbers ...uint32) bool {
	return slices.ContainsFunc(parties, func(p Party) bool { return slices.Contains(numbers, p.ID) })
}

// CheckName refuses a name that a list or a command line could not hold. what is its kind, such as "partition".
func CheckName(what, name string) error {
	const allowed = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789_-.@"
	if name == "" || len(name) > MaxName || name[0] == '-' || strings.Trim(name, allowed) != "" {
		return invalid("%s %.80q: a name has 1 to %d letters, digits and the characters _ - . @, and does not begin with -", what, name, MaxName)
	}
	return nil
}

// Check returns an error of class Invalid, Exists or TooLarge if the settings contradict each other.
func (s *Settings) Check() error {
	for _, p := range s.Partitions {
		switch {
		case min(p.MaxTime, p.DefaultTime) < 0 || max(p.MaxTime, p.DefaultTime) > MaxTime:
			return invalid("partition %s: a time limit must be between 0 and 10 years", p.Name)
		case p.MaxTime > 0 && p.DefaultTime > p.MaxTime:
			return invalid("partition %s: the default time of %v exceeds the limit of %v", p.Name, time.Duration(p.DefaultTime), time.Duration(p.MaxTime))
		}
	}
	for i, r := range s.Reservations {
		if r.End <= r.Start {
			return invalid("reservation %s must end after it starts", r.Name)
		}
		for _, o := range s.Reservations[:i] {
			common := slices.IndexFunc(r.Nodes, func(n ids.Node) bool { return slices.Contains(o.Nodes, n) })
			if common >= 0 && r.Start < o.End && o.Start < r.End {
				return errs.E(errs.Exists, "", "", "the reservations %s and %s would both have %v at the same time", o.Name, r.Name, r.Nodes[common])
			}
		}
	}
	return atMost(max(len(s.Partitions), len(s.Licenses), len(s.Reservations)), MaxSettingsItems, "partitions, licences or reservations")
}
