package localcopy

import (
	"context"
	"maps"
	"path"
	"slices"
	"strings"
	"sync"
	"syscall"

	"golang.org/x/sync/errgroup"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/fs/meta"
)

const (
	// maxKept is how many paths a volume's hoard lists.
	maxKept = 100_000
	// maxProblems is how many missing files a report names for each kept path.
	maxProblems = 20
)

var errNoRoom = errs.E(errs.NoSpace, "", "", "the cache is too small; raise the setting cache-size, or keep less")

// Hoard is the list of paths that the user keeps for offline work. It fetches them, and protects them from eviction.
type Hoard struct {
	mu      *sync.Mutex // Copy.mu
	remote  Remote
	limit   func() int64
	store   *store
	tree    *tree
	repos   *repositories
	view    *View
	undo    *UndoLog
	fetcher *Fetcher

	kept map[string]bool // by path; true for a whole subtree
}

func (h *Hoard) load(p string, data []byte) error {
	var subtree bool
	err := wire.Unmarshal(data, &subtree)
	h.kept[p] = subtree
	return err
}

// Keep adds a path to the hoard, with everything below it if subtree is set.
func (h *Hoard) Keep(p string, subtree bool) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	if _, known := h.kept[p]; !known && len(h.kept) >= maxKept {
		return errs.E(errs.TooLarge, "keep", p, "%d paths are kept already", maxKept).WithRemedy("keep their directories instead")
	}
	h.kept[p] = h.kept[p] || subtree
	h.store.put(tagKept, 0, p, h.kept[p])
	return nil
}

// Unkeep removes a path and those below it from the hoard, and returns their number.
func (h *Hoard) Unkeep(top string) (removed int) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for p := range h.kept {
		if strings.HasPrefix(p+"/", strings.TrimSuffix(top, "/")+"/") {
			delete(h.kept, p)
			h.store.put(tagKept, 0, p, nil)
			removed++
		}
	}
	return removed
}

// Kept is the state of one path of the hoard.
type Kept struct {
	Path    string
	Subtree bool
	Checked bool // it was compared with the volume
	// Files and Bytes count what is cached. Directories are not counted.
	Files, Bytes int64
	// Missing counts the files and directories that are not cached, or only in an older version.
	Missing, MissingBytes int64
	Problems              []Problem // the first of them
}

// Problem says why something is missing.
type Problem struct {
	Path string
	Err  error
}

// hoardWalk is one visit of kept paths.
type hoardWalk struct {
	*Hoard
	ctx     context.Context
	fetches *errgroup.Group // nil if the volume is unreachable
	budget  int64
	began   Tick
	skip    map[ids.Inode]bool
	seen    map[ids.Inode]bool
	dirs    map[ids.Inode]error

	reportsMu sync.Mutex
	reports   []Kept
}

// Refresh brings the kept paths up to date, with up to workers concurrent fetches, and protects them from eviction. With
// no workers it only reports. It keeps at most budget bytes, and returns how many it has kept.
// Only one call at a time may have workers.
func (h *Hoard) Refresh(ctx context.Context, workers int, budget int64) (reports []Kept, used int64, err error) {
	var w *hoardWalk
	if workers == 0 {
		w, err = h.walk(ctx, 0, budget, nil), context.Cause(ctx)
	} else {
		w, err = (&refresh{Hoard: h, workers: workers, budget: budget}).run(ctx)
	}
	if err != nil {
		return nil, 0, err
	}
	w.releaseUnseen()
	return w.reports, budget - w.budget, nil
}

// newWalk is called with Copy.mu held.
func (h *Hoard) newWalk(ctx context.Context, workers int, budget int64) *hoardWalk {
	w := &hoardWalk{Hoard: h, ctx: ctx, budget: budget, began: h.tree.currentTick(), seen: map[ids.Inode]bool{}, dirs: map[ids.Inode]error{}}
	if workers > 0 {
		w.fetches = &errgroup.Group{}
		w.fetches.SetLimit(workers)
	}
	return w
}

// walk visits the kept paths once. It does not fetch the files in skip.
func (h *Hoard) walk(ctx context.Context, workers int, budget int64, skip map[ids.Inode]bool) *hoardWalk {
	h.mu.Lock()
	w := h.newWalk(ctx, workers, budget)
	w.skip = skip
	for _, p := range slices.Sorted(maps.Keys(h.kept)) {
		w.reports = append(w.reports, Kept{Path: p, Subtree: h.kept[p], Checked: workers > 0})
	}
	h.mu.Unlock()
	for i := range w.reports {
		k := &w.reports[i]
		if a, err := w.resolve(k.Path); err == nil {
			w.visit(k, k.Path, a)
		} else if k.Subtree || !errs.Has(err, errs.NotFound) { // a watched command also opens temporary files
			w.count(k, k.Path, meta.Attr{}, err)
		}
	}
	if w.fetches != nil {
		_ = w.fetches.Wait() // the reports have the errors
	}
	return w
}

// resolve looks a path up, and keeps the listings on the way.
func (w *hoardWalk) resolve(p string) (meta.Attr, error) {
	a := meta.Attr{Ino: w.tree.root(), Mode: syscall.S_IFDIR}
	for name := range strings.FieldsFuncSeq(p, func(r rune) bool { return r == '/' }) {
		if a.Mode&syscall.S_IFMT != syscall.S_IFDIR {
			return a, errs.NotDir.Err()
		}
		l := Link{a.Ino, name}
		if err := w.fillDir(a); err != nil && w.fetches != nil { // it may be searchable but not readable
			if err := w.fetcher.FetchName(w.ctx, l); err != nil {
				return a, err
			}
		}
		var err error
		if a, err = w.view.Lookup(l); err != nil {
			return a, err
		}
	}
	return a, nil
}

// admit charges a node to the budget.
func (w *hoardWalk) admit(a meta.Attr) error {
	cost := int64(a.Size)
	if a.Mode&syscall.S_IFMT == syscall.S_IFDIR {
		cost *= nodeCost(w.limit())
	}
	if w.seen[a.Ino] {
		return nil
	}
	if cost > w.budget {
		return errNoRoom
	}
	w.seen[a.Ino], w.budget = true, w.budget-cost
	w.protect(a.Ino)
	return nil
}

func (w *hoardWalk) protect(id ids.Inode) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if n := w.tree.node(id); n != nil {
		w.undo.setKept(n, true)
	}
}

func (w *hoardWalk) fill(id ids.Inode) (err error) {
	if w.skip[id] {
		return nil
	}
	if w.fetches != nil {
		if err = w.fetcher.Fill(w.ctx, id); err != nil && !w.permanent(err) {
			w.mu.Lock()
			if n := w.tree.node(id); n != nil { // it may differ
				w.undo.recordDifference(n)
			}
			w.mu.Unlock()
		}
		if !errs.Has(err, errs.Busy) {
			return err
		}
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	switch n := w.tree.node(id); {
	case n != nil && n.cached() && (!n.stale || n.Base != nil):
		return nil
	case err != nil:
		return err
	case n != nil && n.cached():
		return errs.E(errs.Stale, "", "", "only an older version is cached")
	}
	return MissError{id}
}

func (w *hoardWalk) fillDir(a meta.Attr) error {
	err, done := w.dirs[a.Ino]
	if !done {
		if err = w.admit(a); err == nil {
			err = w.fill(a.Ino)
			w.protect(a.Ino) // the root may be new
		}
		w.dirs[a.Ino] = err
	}
	return err
}

func (w *hoardWalk) visit(k *Kept, p string, a meta.Attr) {
	switch {
	case w.ctx.Err() != nil:
	case !w.tree.inVolume(a.Ino):
		w.count(k, p, a, errs.E(errs.CrossVolume, "", "", "it is another volume, which must be kept separately"))
	case a.Mode&syscall.S_IFMT == syscall.S_IFDIR:
		w.count(k, p, a, w.fillDir(a))
		if k.Subtree {
			list, _ := withNode(w.view, a.Ino, false, func(d *node) ([]meta.Dirent, error) { return d.list(), nil })
			for _, e := range list {
				if child, err := w.view.Stat(e.Ino); err == nil {
					w.visit(k, path.Join(p, e.Name), child)
				}
			}
		}
	case w.admit(a) != nil:
		w.count(k, p, a, errNoRoom)
	case w.fetches == nil:
		w.count(k, p, a, w.fill(a.Ino))
	default:
		w.fetches.Go(func() error {
			err := w.fill(a.Ino)
			if now, missing := w.view.Stat(a.Ino); missing == nil {
				a = now
			}
			w.count(k, p, a, err)
			return nil
		})
	}
}

func (w *hoardWalk) count(k *Kept, p string, a meta.Attr, err error) {
	w.reportsMu.Lock()
	defer w.reportsMu.Unlock()
	isDir, size := a.Mode&syscall.S_IFMT == syscall.S_IFDIR, int64(0)
	if !isDir {
		size = int64(a.Size)
	}
	switch {
	case err != nil:
		k.Missing, k.MissingBytes = k.Missing+1, k.MissingBytes+size
		if len(k.Problems) < maxProblems {
			k.Problems = append(k.Problems, Problem{p, err})
		}
	case !isDir:
		k.Files, k.Bytes = k.Files+1, k.Bytes+size
	}
}

// releaseUnseen allows the eviction of what belongs neither to the kept paths nor to their last complete state.
func (w *hoardWalk) releaseUnseen() {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.undo.inRound() { // that refresh knows more
		return
	}
	var retain func(*node)
	retain = func(n *node) {
		if n.Kept && !w.seen[n.ID] {
			w.seen[n.ID] = true
			for _, child := range n.entries {
				retain(child)
			}
		}
	}
	for _, n := range w.undo.nodes() {
		retain(n)
	}
	for id, n := range w.tree.all() {
		if !w.seen[id] && (!w.seen[n.name().Dir] || len(n.names) == 0 || n.Touched <= w.began) { // or it was created behind the walk
			w.undo.setKept(n, false)
		}
	}
}

// permanent reports whether a fetch has failed for a reason that no further round would remove. The kept paths count as
// complete without such a file.
func (w *hoardWalk) permanent(err error) bool {
	if errs.Has(err, errs.Unauthorized) { // this also refuses everything after a login has expired
		_, err := w.remote.Stat(w.ctx, w.tree.root())
		return err == nil
	}
	return slices.Contains([]errs.Class{errs.TooLarge, errs.Permission, errs.Corrupt}, errs.ClassOf(err))
}

// keptWhole reports whether everything below a directory is kept.
func (h *Hoard) keptWhole(d *node) bool {
	p := path.Join("/", h.tree.path(d.name()))
	for p != "/" && !h.kept[p] {
		p = path.Dir(p)
	}
	return h.kept[p]
}
