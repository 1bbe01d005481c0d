// Package schedulestate defines the record of a schedule, which is the value of an object in the cluster state, and the
// rules for when it is due. It reads no clock. Times are Unix seconds unless a field says otherwise.
package schedulestate

import (
	"slices"
	"strings"

	"github.com/unum-os/unum/internal/cluster/queuestate"
)

// Schedule submits a job, or takes a snapshot, at planned times.
type Schedule struct {
	When string `cbor:"1,keyasint"`
	Zone string `cbor:"2,keyasint"`
	User string `cbor:"3,keyasint,omitempty"` // the owner's name, because a UID can be reused

	Job     *queuestate.Submit `cbor:"4,keyasint,omitempty"`
	Digests map[string][]byte  `cbor:"5,keyasint,omitempty"` // of each setting of Job, to recognize a change
	Volume  string             `cbor:"6,keyasint,omitempty"` // a name, or a pattern of names
	Keep    uint32             `cbor:"7,keyasint,omitempty"`
	Alone   bool               `cbor:"16,keyasint,omitempty"` // the volumes inside those of Volume get no snapshots
	Backup  string             `cbor:"14,keyasint,omitempty"` // the destination, if Job is a backup of the cluster

	Progress  Progress   `cbor:"8,keyasint"`
	Requested bool       `cbor:"9,keyasint,omitempty"` // a user wants an extra run
	Last      Run        `cbor:"10,keyasint,omitzero"`
	Skipped   uint64     `cbor:"11,keyasint,omitempty"` // runs that would have overlapped
	Problem   string     `cbor:"12,keyasint,omitempty"` // the latest failure or skip, until a run succeeds
	Made      []Snapshot `cbor:"13,keyasint,omitempty"` // oldest first; each is listed before it is taken
	Tag       uint32     `cbor:"15,keyasint,omitempty"` // random; with a pattern it replaces Made, see SnapshotOf
}

// Run is one run of a schedule.
type Run struct {
	Planned  int64    `cbor:"1,keyasint"`
	Result   Result   `cbor:"2,keyasint"`
	Token    [16]byte `cbor:"3,keyasint,omitzero"`  // finds its submission, whose ID is not known in advance
	Job      uint64   `cbor:"4,keyasint,omitempty"` // set when it has ended
	Snapshot Snapshot `cbor:"5,keyasint,omitzero"`
}

// Result is the state of a run.
type Result string

// The results.
const (
	Running   Result = "running"
	Succeeded Result = "succeeded"
	Failed    Result = "failed"
)

// Snapshot identifies a snapshot. The time distinguishes it from one that a user makes under the same name.
type Snapshot struct {
	Name  string `cbor:"1,keyasint"`
	Taken int64  `cbor:"2,keyasint"` // Unix nanoseconds
}

// maxMade bounds Schedule.Made. It exceeds the snapshots of a volume, so only a series of failures reaches it.
const maxMade = 10_100

// namedMade is how many of the newest entries of Schedule.Made keep their names. Without them, the others fit the record.
const namedMade = 128

// BeginSnapshot notes that the current run is about to take a snapshot.
func (s *Schedule) BeginSnapshot(snap Snapshot) {
	if s.Last.Snapshot = snap; IsPattern(s.Volume) {
		return
	}
	s.Made = slices.Concat(s.Made[:min(len(s.Made), maxMade-1)], []Snapshot{snap})
	for i := range max(len(s.Made)-namedMade, 0) {
		s.Made[i].Name = ""
	}
}

// Expire takes the snapshots that the volume has, and returns those to delete: the schedule's own, except for the
// newest Keep. It returns none unless the current run's snapshot exists.
func (s *Schedule) Expire(existing []Snapshot) []Snapshot {
	if !slices.Contains(existing, s.Last.Snapshot) {
		return nil
	}
	// An entry without a name matches by its time, and by the schedule's name with which all its snapshots begin.
	prefix := prefixOf(s.Last.Snapshot.Name)
	found := map[Snapshot]Snapshot{}
	for _, x := range existing {
		if found[x] = x; strings.HasPrefix(x.Name, prefix) {
			found[Snapshot{Taken: x.Taken}] = x
		}
	}
	s.Made = slices.DeleteFunc(slices.Clone(s.Made), func(m Snapshot) bool { _, ok := found[m]; return !ok })
	var expired []Snapshot
	for _, m := range s.Made[:max(len(s.Made)-int(max(s.Keep, 1)), 0)] {
		expired = append(expired, found[m])
	}
	return expired
}

// prefixOf returns a snapshot's name without the planned time.
func prefixOf(name string) string { return name[:strings.LastIndex(name, "-")+1] }

// IsPattern reports whether a value of Schedule.Volume is a pattern. No volume's name has these characters.
func IsPattern(volume string) bool { return strings.ContainsAny(volume, "*?[") }

// tagRange is the number of values that the nanoseconds below a millisecond have.
const tagRange = 1_000_000

// SnapshotOf returns the current run's snapshot of one volume of a pattern. No record could list the snapshots of
// thousands of volumes, so the last six digits of their times identify the schedule and the volume.
func (s *Schedule) SnapshotOf(volume uint32) Snapshot {
	snap := s.Last.Snapshot
	snap.Taken += (int64(s.Tag)+int64(volume))%tagRange - snap.Taken%tagRange
	return snap
}

// Owns reports whether a volume's snapshot stems from SnapshotOf, in this run or an earlier one.
func (s *Schedule) Owns(volume uint32, x Snapshot) bool {
	own := s.SnapshotOf(volume)
	return prefixOf(x.Name) == prefixOf(own.Name) && x.Taken%tagRange == own.Taken%tagRange
}
