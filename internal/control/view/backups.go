package view

import (
	"fmt"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/unum-os/unum/internal/control/api"
)

// BackupDestinationJSON is the state of the backups to one destination, as --json and the console show it.
type BackupDestinationJSON struct {
	Destination  string              `json:"destination"`
	State        string              `json:"state"` // the first that applies of failed, overdue, damaged, unverified, planned and ok
	Overdue      bool                `json:"overdue"`
	Failure      string              `json:"failure,omitempty"`
	Schedules    []string            `json:"schedules,omitempty"`
	LastSuccess  time.Time           `json:"last_success,omitzero"`
	Next         time.Time           `json:"next,omitzero"`
	Results      []BackupAttemptJSON `json:"results,omitempty"`
	Verification VerificationJSON    `json:"verification"`
	Problems     []string            `json:"problems,omitempty"` // lines for people
}

// BackupAttemptJSON is the result of one backup.
type BackupAttemptJSON struct {
	ID      string    `json:"id,omitempty"`
	Started time.Time `json:"started"`
	Ended   time.Time `json:"ended"`
	Bytes   uint64    `json:"bytes"`
	Error   string    `json:"error,omitempty"`
}

// VerificationJSON is what the verifications of a destination have found.
type VerificationJSON struct {
	Finished      time.Time `json:"finished,omitzero"` // the last one that read all backups
	ChecksumsOnly bool      `json:"checksums_only,omitempty"`
	Damaged       []string  `json:"damaged,omitempty"` // IDs
	Failure       string    `json:"failure,omitempty"`
	Overdue       bool      `json:"overdue"`
	Schedules     []string  `json:"schedules,omitempty"`
	Next          time.Time `json:"next,omitzero"`
}

// ToBackupDestinationsJSON converts the status of backups.
func ToBackupDestinationsJSON(r *api.BackupStatusResponse) []BackupDestinationJSON {
	list := []BackupDestinationJSON{}
	for _, d := range r.GetDestinations() {
		list = append(list, toBackupDestinationJSON(d))
	}
	return list
}

func toBackupDestinationJSON(d *api.BackupDestination) BackupDestinationJSON {
	at := func(t *timestamppb.Timestamp) time.Time {
		if t == nil {
			return time.Time{}
		}
		return t.AsTime().Local()
	}
	s := BackupDestinationJSON{Destination: d.Destination, State: "ok", Overdue: d.Overdue, Failure: d.Failure, Schedules: d.Schedules, LastSuccess: at(d.LastSuccess), Next: at(d.Next)}
	if v := d.Verification; v != nil {
		s.Verification = VerificationJSON{at(v.Finished), v.ChecksumsOnly, v.Damaged, v.Failure, v.Overdue, v.Schedules, at(v.Next)}
	}
	switch v := s.Verification; {
	case d.Failure != "":
		s.State = "failed"
	case d.Overdue:
		s.State = "overdue"
	case len(v.Damaged) > 0:
		s.State = "damaged"
	case v.Failure != "" || v.Overdue:
		s.State = "unverified"
	case d.LastSuccess == nil:
		s.State = "planned"
	}
	if d.Failure != "" {
		s.Problems = append(s.Problems, d.Failure)
	}
	s.Problems = append(s.Problems, s.Verification.problems()...)
	for _, r := range d.Results {
		s.Results = append(s.Results, BackupAttemptJSON{r.Id, at(r.Started), at(r.Ended), r.Bytes, r.Error})
	}
	return s
}

// namedBackups is how many damaged backups a line for people names.
const namedBackups = 3

func (v VerificationJSON) problems() (lines []string) {
	if n := len(v.Damaged); n > 0 {
		names := strings.Join(v.Damaged[max(n-namedBackups, 0):], ", ")
		if n > namedBackups {
			names += fmt.Sprintf(" and %d earlier", n-namedBackups)
		}
		lines = append(lines, "these backups cannot be restored completely: "+names)
	}
	if v.Failure != "" {
		lines = append(lines, "the last verification did not finish: "+v.Failure)
	} else if v.Overdue {
		lines = append(lines, "the scheduled verification is overdue")
	}
	return lines
}
