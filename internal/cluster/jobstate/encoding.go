package jobstate

import (
	"slices"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/patience"
	"github.com/unum-os/unum/internal/base/wire"
)

// A Job has two released encodings, both flat CBOR maps. Agents use the one given by the field tags,
// between nodes and on disk. The cluster state's log and database use the stored encoding, which omits
// most of Local and numbers the fields and the states differently.

type untagged Job // without the methods, which would recurse

// flat is the agents' encoding.
type flat struct {
	*untagged
	*Spec
	*Local
}

// MarshalCBOR implements cbor.Marshaler.
func (j Job) MarshalCBOR() ([]byte, error) {
	return wire.Marshal(flat{(*untagged)(&j), &j.Spec, &j.Local})
}

// UnmarshalCBOR implements cbor.Unmarshaler.
func (j *Job) UnmarshalCBOR(b []byte) error {
	return wire.Unmarshal(b, &flat{(*untagged)(j), &j.Spec, &j.Local})
}

// stored is the cluster state's encoding.
type stored struct {
	ID          ids.Job         `cbor:"1,keyasint"`
	Incarnation ids.Incarnation `cbor:"2,keyasint"`
	Home        ids.Node        `cbor:"3,keyasint"`
	Node        ids.Node        `cbor:"4,keyasint"`
	User        string          `cbor:"5,keyasint,omitempty"`
	UID         uint32          `cbor:"6,keyasint"`
	Argv        [][]byte        `cbor:"7,keyasint"`
	Cwd         string          `cbor:"8,keyasint"`
	State       uint8           `cbor:"9,keyasint"`
	Code        int32           `cbor:"10,keyasint,omitempty"`
	Signal      uint32          `cbor:"11,keyasint,omitempty"`
	Detached    bool            `cbor:"12,keyasint,omitempty"`
	Start       int64           `cbor:"13,keyasint"`
	End         int64           `cbor:"14,keyasint,omitempty"`
	Receipt     []byte          `cbor:"15,keyasint,omitempty"`
	Name        string          `cbor:"16,keyasint,omitempty"`
	FinishedAt  uint64          `cbor:"17,keyasint,omitempty"`
	CPU         int64           `cbor:"18,keyasint,omitempty"`
	Text        string          `cbor:"19,keyasint,omitempty"`
	Restart     bool            `cbor:"20,keyasint,omitempty"`
	Before      []ids.Node      `cbor:"21,keyasint,omitempty"`
	Past        string          `cbor:"22,keyasint,omitempty"`
	Again       []byte          `cbor:"23,keyasint,omitempty"`
	Differs     string          `cbor:"24,keyasint,omitempty"`
	Declined    string          `cbor:"25,keyasint,omitempty"`
	Move        uint64          `cbor:"26,keyasint,omitempty"`
	Moves       uint64          `cbor:"27,keyasint,omitempty"`
	Offer       *Offer          `cbor:"28,keyasint,omitempty"`
	Came        string          `cbor:"29,keyasint,omitempty"`
	Peak        int64           `cbor:"30,keyasint,omitempty"`
	Cause       Cause           `cbor:"31,keyasint,omitempty"`

	Patience patience.Choice `cbor:"32,keyasint,omitempty"`
	Saved    int64           `cbor:"33,keyasint,omitempty"`
	Steps    []Step          `cbor:"34,keyasint,omitempty"`

	Migrations []Migration `cbor:"40,keyasint,omitempty"`
}

// storedStates lists the states by their stored numbers. Higher numbers are the same in both encodings.
var storedStates = []State{0, Running, Exited, Killed, Lost}

func (j *Job) stored() stored {
	state, s := uint8(j.State), &j.Spec
	if i := slices.Index(storedStates, j.State); i >= 0 {
		state = uint8(i)
	}
	return stored{
		ID: j.ID, Incarnation: j.Incarnation, Home: j.Home, Node: j.Node,
		User: s.User, UID: s.UID, Argv: s.Argv, Cwd: string(s.Cwd), Name: s.Name, Detached: s.Detached, Restart: s.Restart, Again: s.Again,
		State: state, Start: j.Start, End: j.End, Code: int32(j.Code), Signal: uint32(j.Signal), CPU: j.CPU, Text: j.Text, FinishedAt: j.FinishedAt,
		Receipt: j.Receipt, Declined: j.Declined, Differs: j.Differs, Past: j.Past, Before: j.Before,
		Move: j.Move, Moves: j.Moves, Offer: j.Offer, Came: j.Came, Peak: j.Peak, Cause: j.Cause, Patience: s.Patience, Saved: j.Local.Saved,
		Steps: storedSteps(j.Steps), Migrations: j.Migrations,
	}
}

func (s *stored) job() Job {
	state := State(s.State)
	if int(s.State) < len(storedStates) {
		state = storedStates[s.State]
	}
	return Job{
		ID: s.ID, Incarnation: s.Incarnation, Home: s.Home, Node: s.Node,
		Spec:  Spec{User: s.User, UID: s.UID, Argv: s.Argv, Cwd: []byte(s.Cwd), Name: s.Name, Detached: s.Detached, Restart: s.Restart, Again: s.Again, Patience: s.Patience},
		State: state, Start: s.Start, End: s.End, Code: int(s.Code), Signal: int(s.Signal), CPU: s.CPU, Text: s.Text, FinishedAt: s.FinishedAt,
		Receipt: s.Receipt, Declined: s.Declined, Differs: s.Differs, Past: s.Past, Before: s.Before,
		Move: s.Move, Moves: s.Moves, Offer: s.Offer, Came: s.Came, Peak: s.Peak, Cause: s.Cause, Local: Local{Saved: s.Saved},
		Steps: storedSteps(s.Steps), Migrations: s.Migrations,
	}
}

// Stored is a Job that uses the stored encoding. Convert a pointer to decode: (*Stored)(&job).
type Stored Job

// MarshalCBOR implements cbor.Marshaler.
func (j *Stored) MarshalCBOR() ([]byte, error) { return wire.Marshal((*Job)(j).stored()) }

// UnmarshalCBOR implements cbor.Unmarshaler.
func (j *Stored) UnmarshalCBOR(b []byte) error {
	var s stored
	err := wire.Unmarshal(b, &s)
	*j = Stored(s.job())
	return err
}

// Reports is a list of jobs that uses the stored encoding.
type Reports []Job

// MarshalCBOR implements cbor.Marshaler.
func (r Reports) MarshalCBOR() ([]byte, error) {
	list := make([]stored, len(r))
	for i := range r {
		list[i] = r[i].stored()
	}
	return wire.Marshal(list)
}

// UnmarshalCBOR implements cbor.Unmarshaler.
func (r *Reports) UnmarshalCBOR(b []byte) error {
	var list []stored
	err := wire.Unmarshal(b, &list)
	*r = nil
	for i := range list {
		*r = append(*r, list[i].job())
	}
	return err
}
