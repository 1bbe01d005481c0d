package walk

import (
	"context"
	"errors"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/fs/meta"
)

// ErrChanged is what users are told if a walk has continued on a view for which Unchanged is false.
var ErrChanged error = errs.E(errs.Stale, "", "", "a node failed and the files changed meanwhile, so some may be missing or repeated").WithRemedy("repeat the command")

var errCaughtUp = errors.New("the walk has reached the position")

// count adds a visit. The digest is the same on all nodes.
func (p *Position) count(depth uint32, e Entry) {
	const prime = 1099511628211 // of FNV
	h := (p.Digest ^ uint64(e.Ino)) * prime
	h = (h ^ h>>32 ^ uint64(depth)) * prime
	for i := range len(e.Name) {
		h = (h ^ uint64(e.Name[i])) * prime
	}
	p.Visits, p.Digest = p.Visits+1, h
}

// Unchanged reports whether a walk of this view alone would have made the same visits up to w.At. If so, Run completes
// that walk, and misses or repeats no moved file. It reads the visited directories again, and fails as Run does.
func (w *Walk) Unchanged(ctx context.Context, view meta.View) (bool, error) {
	if w.At.Visits == 0 {
		return true, nil
	}
	trial := &Walk{User: w.User, From: w.From, MaxDepth: w.MaxDepth, ByName: w.ByName, Wants: w.Wants}
	step := func() error {
		if trial.At.Visits == w.At.Visits {
			return errCaughtUp
		}
		return nil
	}
	trial.Visit, trial.Mount = func(File) error { return step() }, func(Start) error { return step() }
	if err := trial.Run(ctx, view); !errors.Is(err, errCaughtUp) {
		return false, err
	}
	return trial.At.Digest == w.At.Digest, nil
}
