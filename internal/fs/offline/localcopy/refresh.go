package localcopy

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"strings"

	"golang.org/x/sync/errgroup"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
)

const (
	// maxWalks is how often one refresh walks kept paths that keep changing.
	maxWalks = 5
	// busyTries is how often it fetches the files that have just changed, before each further walk.
	busyTries = 3
)

var errRestless = errs.E(errs.Busy, "", "", "it keeps changing, so the kept files may be older without a network")

// round is one comparison of all kept nodes with the volume. Each was cached before the round began, and a ctime never
// returns. If none differs, the cache therefore had the volume's state of that moment.
type round struct {
	changed  map[*node]bool
	versions map[ids.Inode]*version // the round's own undo log
	verified map[ids.Inode]bool     // files that were compared first, and may change again
}

// refresh walks the kept paths until a round finds no difference.
type refresh struct {
	*Hoard
	workers int
	budget  int64
	busy    []*node // the files that changed during the last round
}

func (f *refresh) run(ctx context.Context) (*hoardWalk, error) {
	for walks := 1; ; walks++ {
		r := f.verifyBusy(ctx)
		w := f.walk(ctx, f.workers, f.budget, r.verified)
		if f.endRound(r, w, walks == maxWalks) {
			return w, context.Cause(ctx)
		}
	}
}

// verifyBusy begins a round with the files that are likely to change again before a whole walk has ended.
func (f *refresh) verifyBusy(ctx context.Context) *round {
	for try := 1; ; try++ {
		r := &round{changed: map[*node]bool{}, versions: map[ids.Inode]*version{}, verified: map[ids.Inode]bool{}}
		f.mu.Lock()
		f.undo.beginRound(r)
		f.mu.Unlock()
		var fetches errgroup.Group
		fetches.SetLimit(f.workers)
		for _, n := range f.busy {
			fetches.Go(func() error {
				if ctx.Err() == nil && f.fetcher.Fill(ctx, n.ID) == nil {
					f.mu.Lock()
					defer f.mu.Unlock()
					r.verified[n.ID] = !r.changed[n]
				}
				return nil
			})
		}
		_ = fetches.Wait() // the walk repeats the fetches that have failed
		f.mu.Lock()
		calm := len(r.differences()) == 0
		f.mu.Unlock()
		if calm || try == busyTries {
			return r
		}
	}
}

// differences returns the nodes that may have differed from the volume's when the round began.
func (r *round) differences() []*node {
	return slices.DeleteFunc(r.changes(), func(n *node) bool { return r.verified[n.ID] })
}

func (r *round) changes() []*node {
	return slices.SortedFunc(maps.Keys(r.changed), func(a, b *node) int { return cmp.Compare(a.ID, b.ID) })
}

// endRound ends a round, and reports whether it was the last.
func (f *refresh) endRound(r *round, w *hoardWalk, last bool) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	maps.DeleteFunc(r.changed, func(n *node, _ bool) bool { return !w.seen[n.ID] })
	rolledBack, differences := !f.undo.endRound(r), r.differences()
	if w.ctx.Err() != nil {
		return true
	}
	if !rolledBack {
		f.undo.verifyRepositories(r.changes())
	}
	switch {
	case len(differences) == 0 && !rolledBack:
		f.undo.acceptRound(r)
	case !last:
		f.busy = slices.DeleteFunc(r.changes(), func(n *node) bool { return !n.isFile() })
		return false
	default:
		f.reportRestless(w, differences)
	}
	return true
}

// reportRestless gives each report that would look complete the reason why it may not be.
func (f *refresh) reportRestless(w *hoardWalk, differences []*node) {
	if len(differences) == 0 {
		return
	}
	problem := Problem{f.tree.path(differences[0].name()), errRestless}
	for i := range w.reports {
		if k := &w.reports[i]; k.Missing == 0 && (k.Subtree || strings.HasPrefix(k.Path, problem.Path)) {
			k.Missing, k.Problems = 1, []Problem{problem}
		}
	}
}
