package dest

import (
	"bytes"
	"context"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
)

// abandonedAfter is the age from which a temporary file no longer belongs to a running Create.
const abandonedAfter = 24 * time.Hour

// AppendOnly returns a store whose Put never replaces an object. Writing the same bytes again succeeds, and
// other bytes are an error of class Exists.
func AppendOnly(s Store) Store {
	if _, is := s.(appendOnly); is {
		return s
	}
	return appendOnly{s}
}

type appendOnly struct{ Store }

// Put looks before it writes, because some services ignore the condition of Create.
func (s appendOnly) Put(ctx context.Context, name string, data []byte) error {
	if err := s.compare(ctx, name, data); !errs.Has(err, errs.NotFound) {
		return err
	}
	err := s.Create(ctx, name, data)
	// A request whose reply was lost is repeated, and then meets its own object. Some policies refuse that as forbidden.
	if (errs.Has(err, errs.Exists) || errs.Has(err, errs.Unauthorized)) && s.compare(ctx, name, data) == nil {
		return nil
	}
	return err
}

// compare succeeds if an object has these bytes. Class NotFound: there is none.
func (s appendOnly) compare(ctx context.Context, name string, data []byte) error {
	old, err := s.Get(ctx, name, int64(len(data)))
	if errs.Has(err, errs.Corrupt) || err == nil && !bytes.Equal(old, data) {
		return errs.E(errs.Exists, "write", name, "it exists with other content, and the destination is append-only")
	}
	return err
}

// Tidy deletes what writers and readers that may not delete have left behind, unless it is still in use.
func Tidy(ctx context.Context, s Store) error {
	turns, err := supersededTurns(ctx, s)
	if err != nil {
		return err
	}
	_, reservations, err := readReservations(ctx, s)
	if err != nil {
		return err
	}
	temporary, err := s.Times(ctx, tempDir)
	if err != nil {
		return err
	}
	garbage := append(turns, reservations...)
	for name, stored := range temporary {
		if !stored.IsZero() && time.Since(stored) > abandonedAfter {
			garbage = append(garbage, tempDir+name)
		}
	}
	for _, name := range garbage {
		if err := s.Delete(ctx, name); err != nil {
			return err
		}
	}
	return nil
}
