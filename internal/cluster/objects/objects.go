// Package objects reads and changes the objects of the cluster state as typed records.
//
// Every change is conditional on the revision that was read. Reads use the view that the caller passes, so the caller
// decides whether a read barrier comes first.
//
// A Store serves objects that belong to root and whose value is plain CBOR. A controller whose objects have owners,
// holds or an encrypted value, or start a job, builds the state.ObjectChange itself, and can still use Retry.
package objects

import (
	"context"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/state"
)

// Proposer submits a command, and decides in whose name: the Do method of stateclient.Client acts for the daemon, and
// that of access.Callers for the caller of the control API.
type Proposer func(context.Context, state.Command) (*state.Result, error)

// Record is a decoded object.
type Record[T any] struct {
	Name  string
	Mod   uint64 // the revision of the last change; 0 if the object does not exist
	Value T
}

// Store describes the objects of one kind whose values have the type T. It has no state.
type Store[T any] struct {
	Kind state.ObjectKind
	// ReadOp, if set, precedes the object's name in the error for an unreadable value, as in "read the grant of".
	ReadOp string
}

// Decode returns the name and revision even if the value is unreadable, so that the object can be replaced or deleted.
func (s Store[T]) Decode(o state.Object) (Record[T], error) {
	r := Record[T]{Name: o.Name, Mod: o.Mod}
	err := wire.Unmarshal(o.Value, &r.Value)
	if s.ReadOp != "" {
		err = errs.Wrap(err, s.ReadOp, o.Name)
	}
	return r, err
}

// Encode returns the object that holds a record.
func (s Store[T]) Encode(r *Record[T]) state.Object {
	return state.Object{Kind: s.Kind, Name: r.Name, Mod: r.Mod, Value: wire.MustMarshal(r.Value)}
}

// Get returns one record. A missing object is no error: its record has only the name, and Put would create it.
func (s Store[T]) Get(v state.View, name string) (Record[T], error) {
	switch o, err := v.Object(s.Kind, name); {
	case err == nil:
		return s.Decode(o)
	case errs.Has(err, errs.NotFound):
		return Record[T]{Name: name}, nil
	default:
		return Record[T]{Name: name}, err
	}
}

// List returns all records in order of name, or none if one is unreadable. To skip such a record, use Decode.
func (s Store[T]) List(v state.View) ([]Record[T], error) {
	stored, err := v.Objects(s.Kind)
	all := make([]Record[T], len(stored))
	for i, o := range stored {
		var unreadable error
		if all[i], unreadable = s.Decode(o); unreadable != nil {
			return nil, unreadable
		}
	}
	return all, err
}

// Put stores a record unless its object has changed since the read, and then sets r.Mod to the new revision.
// act names the change in the audit log, and is empty for a controller's bookkeeping.
func (s Store[T]) Put(ctx context.Context, propose Proposer, act string, r *Record[T]) error {
	res, err := propose(ctx, state.ObjectCommand(state.ObjectChange{Object: s.Encode(r), Act: act}))
	if err == nil {
		r.Mod = res.Mod
	}
	return err
}

// Delete removes a record's object unless it has changed since the read, and then sets r.Mod to 0. Class NotFound: the
// object does not exist.
func (s Store[T]) Delete(ctx context.Context, propose Proposer, act string, r *Record[T]) error {
	_, err := propose(ctx, state.ObjectCommand(state.ObjectChange{Object: s.Encode(r), Act: act, Delete: true}))
	if err == nil {
		r.Mod = 0
	}
	return err
}

// Update reads a value, which is zero if the object is missing, lets edit change it, and stores the result. It starts
// again after a conflict. Each attempt first calls current, which must return a view after a read barrier.
func (s Store[T]) Update(ctx context.Context, propose Proposer, act, name string, current func() (state.View, error), edit func(*T) error) error {
	return Retry(ctx, propose, func() (*state.ObjectChange, error) {
		v, err := current()
		if err != nil {
			return nil, err
		}
		r, err := s.Get(v, name)
		if err != nil {
			return nil, err
		}
		if err := edit(&r.Value); err != nil {
			return nil, err
		}
		return &state.ObjectChange{Object: s.Encode(&r), Act: act}, nil
	})
}

// Retry proposes the change that prepare returns, and calls prepare again for as long as the proposal meets a conflict.
// prepare must read after a read barrier. If it returns an error of any class, or no change, nothing is proposed.
//
// The change must not have holds: a hold that is in use looks like a conflict, and would be retried until ctx ends.
func Retry(ctx context.Context, propose Proposer, prepare func() (*state.ObjectChange, error)) error {
	for {
		change, err := prepare()
		if err != nil || change == nil {
			return err
		}
		if _, err := propose(ctx, state.ObjectCommand(*change)); !IsConflict(err) {
			return err
		}
	}
}

// IsConflict reports whether a proposal has failed because somebody else has changed or created the object since the read.
func IsConflict(err error) bool { return errs.Has(err, errs.Stale) || errs.Has(err, errs.Exists) }
