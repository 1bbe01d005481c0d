package dest

import (
	"context"
	"crypto/rand"
	"fmt"
	"math"
	"strconv"
	"strings"

	"github.com/unum-os/unum/internal/base/errs"
)

// turnDir holds one empty object NUMBER-RANDOM for each call of TakeOver.
const turnDir = ".turns/"

// turn is a lock that needs no renewal and no deletion. A writer cannot tell a dead holder from a live one, so the
// latest writer always wins, and the earlier one stops at its next Check. Two that begin together may both lose.
type turn struct {
	store   Store
	own     string
	earlier map[string]int64 // the objects that existed before own
}

// TakeOver ends the turn of any earlier caller, and returns that of this one. It does not exclude Store.Lock.
func TakeOver(ctx context.Context, s Store) (Lock, error) {
	if wrapped, is := s.(appendOnly); is {
		s = wrapped.Store
	}
	if d, is := s.(*Dir); is {
		if err := d.makeRoot(); err != nil {
			return nil, err
		}
	}
	earlier, err := s.List(ctx, turnDir)
	if err != nil {
		return nil, err
	}
	t := &turn{s, fmt.Sprintf("%010d-%s", min(lastTurn(earlier)+1, math.MaxUint32), rand.Text()), earlier}
	if err := AppendOnly(s).Put(ctx, turnDir+t.own, nil); err != nil {
		return nil, err
	}
	return t, t.Check(ctx)
}

// Check implements Lock.
func (t *turn) Check(ctx context.Context) error {
	all, err := t.store.List(ctx, turnDir)
	if err != nil {
		return err
	}
	for name := range all {
		if _, known := t.earlier[name]; !known && name != t.own {
			return errTakenOver()
		}
	}
	if _, there := all[t.own]; !there {
		return errs.E(errs.NotFound, "", "", "%s has vanished; the destination may no longer be mounted", turnDir+t.own)
	}
	return nil
}

// Close implements Lock.
func (t *turn) Close() error { return nil }

// turnNumber returns 0 for a name that TakeOver has not written.
func turnNumber(name string) uint64 {
	digits, _, _ := strings.Cut(name, "-")
	number, err := strconv.ParseUint(digits, 10, 32)
	if err != nil {
		return 0
	}
	return number
}

func lastTurn(all map[string]int64) (last uint64) {
	for name := range all {
		last = max(last, turnNumber(name))
	}
	return last
}

// supersededTurns returns the objects whose owners fail every Check, with or without them.
func supersededTurns(ctx context.Context, s Store) (names []string, _ error) {
	all, err := s.List(ctx, turnDir)
	last := lastTurn(all)
	for name := range all {
		if n := turnNumber(name); 0 < n && n < last {
			names = append(names, turnDir+name)
		}
	}
	return names, err
}
