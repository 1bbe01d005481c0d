package view

import (
	"fmt"
	"time"

	"github.com/unum-os/unum/internal/control/api"
)

// ScheduleJSON is a schedule as --json and the console show it. Its times are in the schedule's zone.
type ScheduleJSON struct {
	Name    string `json:"name"`
	User    string `json:"user"`
	UID     uint32 `json:"uid"`
	When    string `json:"when"`
	TZ      string `json:"tz"`
	Action  string `json:"action"` // the command, or a description of the snapshots
	Dir     string `json:"dir,omitempty"`
	Volume  string `json:"volume,omitempty"`
	Keep    uint32 `json:"keep,omitempty"`
	Alone   bool   `json:"alone,omitempty"`
	Skipped uint64 `json:"skipped"`
	Problem string `json:"problem,omitempty"`

	Next time.Time `json:"next,omitzero"`
	Last struct {
		Planned  time.Time `json:"planned,omitzero"`
		Result   string    `json:"result"`
		Job      uint64    `json:"job,omitempty"`
		Snapshot string    `json:"snapshot,omitempty"`
	} `json:"last,omitzero"`
}

// ToScheduleJSON converts a schedule.
func ToScheduleJSON(s *api.Schedule) ScheduleJSON {
	j := ScheduleJSON{Name: s.Name, User: s.User, UID: s.Uid, When: s.When, TZ: s.Zone, Action: Command(s.Argv), Volume: s.Volume,
		Dir: api.Text(string(s.Dir)), Keep: s.Keep, Alone: s.Alone, Skipped: s.Skipped, Problem: s.Problem}
	if s.Volume != "" {
		what := s.Volume
		if s.Alone {
			what += " alone"
		}
		j.Action = fmt.Sprintf("snapshot of %s, keep %d", what, s.Keep)
	}
	zone, err := time.LoadLocation(s.Zone)
	if err != nil {
		zone = time.UTC
	}
	if s.Next != nil {
		j.Next = s.Next.AsTime().In(zone)
	}
	if t := s.Last.GetPlanned(); t != nil {
		j.Last.Planned = t.AsTime().In(zone)
	}
	j.Last.Result, j.Last.Job, j.Last.Snapshot = s.Last.GetResult(), s.Last.GetJob(), s.Last.GetSnapshot()
	return j
}
