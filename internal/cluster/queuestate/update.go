package queuestate

import (
	"cmp"
	"slices"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/jobstate"
)

// Unlimited is the Task.Limit of a task whose time limit was removed.
const Unlimited = -1

// Update changes a whole submission. A nil field stays as it is.
type Update struct {
	Job ids.Job `cbor:"1,keyasint"`
	By  uint32  `cbor:"2,keyasint"` // the owner's UID, or 0 for an administrator

	Name      *string          `cbor:"3,keyasint,omitempty"`
	Tags      []jobstate.Label `cbor:"4,keyasint,omitempty"` // an empty value removes the tag
	Time      *int64           `cbor:"5,keyasint,omitempty"`
	Priority  *int32           `cbor:"6,keyasint,omitempty"`
	Limit     *uint32          `cbor:"7,keyasint,omitempty"`
	NoRestart *bool            `cbor:"8,keyasint,omitempty"`
	Mail      *Mail            `cbor:"9,keyasint,omitempty"`

	// These apply to tasks that have yet to start.

	Partitions  *Names   `cbor:"10,keyasint,omitempty"`
	Reservation *string  `cbor:"11,keyasint,omitempty"`
	Begin       *int64   `cbor:"12,keyasint,omitempty"`
	After       *Waiting `cbor:"13,keyasint,omitempty"`
}

// Names is a list that may be set to nothing.
type Names struct {
	List []string `cbor:"1,keyasint,omitempty"`
}

// Waiting is what a Request waits for.
type Waiting struct {
	After     []Dependency `cbor:"1,keyasint,omitempty"`
	Singleton bool         `cbor:"2,keyasint,omitempty"`
	AnyOf     bool         `cbor:"3,keyasint,omitempty"`
}

// Raises reports whether the update gives a submission what only an administrator may give.
func (u *Update) Raises(s *Submission) bool {
	return u.prolongs(s) || u.Priority != nil && *u.Priority > max(s.Request.Priority, 0)
}

func (u *Update) prolongs(s *Submission) bool {
	was := s.Request.Time
	return u.Time != nil && was != 0 && (*u.Time == 0 || *u.Time > was)
}

func set[T any](field, value *T) {
	if value != nil {
		*field = *value
	}
}

// Updating returns the submission as it is after an update. waits says that one of its active tasks has no nodes.
func (s Submission) Updating(u *Update, waits bool) (Submission, error) {
	r, places := &s.Request, u.Partitions != nil || u.Reservation != nil
	switch orders := u.Begin != nil || u.After != nil; {
	case u.Job != s.ID:
		return s, invalid("only a whole array can be updated; this one is job %d", s.ID)
	case u.By != 0 && u.Raises(&s):
		return s, errs.E(errs.Permission, "", "", "only an administrator may raise a time limit, or a priority above 0")
	case len(s.Pending) == 0 && (orders || places && !waits):
		return s, invalid("job %d has already started", s.ID)
	case r.Deadline != 0 && (orders || places || u.prolongs(&s)):
		return s, invalid("job %d was promised its deadline as it is; cancel it and submit it again", s.ID)
	case u.Limit != nil && len(s.Array) == 0:
		return s, invalid("job %d is not an array", s.ID)
	case r.Interactive && u.NoRestart != nil && !*u.NoRestart:
		return s, invalid("job %d is interactive, so it cannot run again", s.ID)
	}
	set(&s.Name, u.Name)
	set(&s.Limit, u.Limit)
	set(&s.Mail, u.Mail)
	set(&r.Time, u.Time)
	set(&r.Priority, u.Priority)
	set(&r.NoRestart, u.NoRestart)
	set(&r.Reservation, u.Reservation)
	set(&r.Begin, u.Begin)
	if u.Partitions != nil {
		r.Partitions = u.Partitions.List
	}
	if w := u.After; w != nil {
		r.After, r.Singleton, r.AnyOf = w.After, w.Singleton, w.AnyOf
	}
	if err := atMost(len(u.Tags), MaxLabels, "tags"); err != nil {
		return s, err
	}
	for _, tag := range u.Tags {
		if s.Tags = slices.DeleteFunc(slices.Clone(s.Tags), func(l jobstate.Label) bool { return l.Key == tag.Key }); tag.Value != "" {
			s.Tags = append(s.Tags, tag)
		}
		slices.SortStableFunc(s.Tags, func(a, b jobstate.Label) int { return cmp.Compare(a.Key, b.Key) })
	}
	return s, s.Check()
}
