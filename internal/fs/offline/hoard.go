package offline

import (
	"context"
	"maps"
	"path"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/inproc"
	"github.com/unum-os/unum/internal/fs/offline/localcopy"
	"github.com/unum-os/unum/internal/fs/vfs"
)

const (
	// hoardEvery is the least pause between two walks of the hoard.
	hoardEvery = 10 * time.Second
	// hoardMost is the longest.
	hoardMost = 10 * time.Minute
	// hoardRest is how many times its own duration a walk pauses between those bounds.
	hoardRest = 20
	// noticedRest replaces hoardRest, without the lower bound, once a program has met a change to the kept paths.
	noticedRest = 4
	// hoardWorkers is how many files are fetched at once over a strong link.
	hoardWorkers = 8
	// settingsDelay is how long Keep waits for a volume's setting, which may have been changed just now.
	settingsDelay = 2 * time.Second
	// maxWatched bounds the inodes that one watch records.
	maxWatched = 100_000
)

// Keep adds paths to the hoard: whole subtrees, or only those files and listings. Paths start at the root of the file
// system and contain no symbolic links. Hoard fetches them.
func (t *Tree) Keep(ctx context.Context, paths []string, subtree bool) error {
	changed := map[*volume]bool{}
	for _, p := range paths {
		v, within, err := t.resolve(ctx, p)
		if errs.Has(err, errs.NotFound) && !subtree { // a watched command has removed it again
			continue
		}
		if err == nil {
			changed[v], err = true, v.local.Hoard.Keep(within, subtree)
		}
		if err != nil {
			return errs.Wrap(err, "keep", p)
		}
	}
	t.hoardDue.Notify()
	for v := range changed {
		if err := v.local.Sync(); err != nil {
			return err
		}
	}
	return nil
}

// resolve returns the volume of a path, and the path within it.
func (t *Tree) resolve(ctx context.Context, p string) (*volume, string, error) {
	files, ino, within := inproc.New(t), ids.RootInode, "/"
	for name := range strings.FieldsFuncSeq(path.Clean("/"+p), func(r rune) bool { return r == '/' }) {
		a, err := files.Lookup(ctx, ino, name)
		if err != nil {
			return nil, "", err
		}
		if within = path.Join(within, name); a.Ino.Volume() != ino.Volume() {
			within = "/"
		}
		ino = a.Ino
	}
	for end := clock.Now().Add(settingsDelay); !t.Manages(ino.Volume()) && clock.Now().Before(end) && ctx.Err() == nil; {
		clock.Sleep(ctx, tick)
	}
	info, v := t.cfg.Volumes()[ino.Volume()], t.of(ino)
	if !info.Allowed {
		return nil, "", errs.E(errs.NotSupported, "", "", "volume %s does not allow offline work", info.Name).
			WithRemedy("sudo unum volume set %s --offline yes, on a server node", info.Name)
	}
	if v == nil {
		return nil, "", errs.E(errs.IO, "", "", "the volume's offline cache could not be opened").WithRemedy("unum status")
	}
	return v, within, nil
}

// Unkeep removes a path and all below it from the hoard, and returns their number. What is cached stays until it is evicted.
func (t *Tree) Unkeep(p string) (removed int, err error) {
	p = strings.TrimSuffix(path.Clean("/"+p), "/") + "/"
	for _, v := range t.all() {
		top := strings.TrimSuffix(v.path("/"), "/") + "/"
		if rest, inside := strings.CutPrefix(p, top); inside {
			removed += v.local.Hoard.Unkeep("/" + rest)
		} else if strings.HasPrefix(top, p) {
			removed += v.local.Hoard.Unkeep("/")
		}
		if err := v.local.Sync(); err != nil {
			return removed, err
		}
	}
	t.hoardDue.Notify()
	return removed, nil
}

// Hoard reports on the kept paths. With fetch it first brings those of reachable volumes up to date and saves them.
// Without fetch it does not wait, so it can show the progress of a fetch.
func (t *Tree) Hoard(ctx context.Context, fetch bool) (all []localcopy.Kept, err error) {
	if fetch {
		select {
		case t.hoarding <- none{}:
			defer func() { t.hoards.Add(1); <-t.hoarding }()
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
	budget := t.target()
	for _, v := range t.all() {
		reports, used, err := v.hoard(background(ctx), fetch, budget)
		if err != nil {
			return nil, err
		}
		for _, k := range reports {
			k.Path = v.path(k.Path)
			for i := range k.Problems {
				k.Problems[i].Path = v.path(k.Problems[i].Path)
			}
			all = append(all, k)
		}
		budget -= used
	}
	return all, nil
}

func (v *volume) hoard(ctx context.Context, fetch bool, budget int64) (reports []localcopy.Kept, used int64, err error) {
	if fetch {
		workers := hoardWorkers
		if v.t.link.quality(clock.Now()) == weak {
			workers = 1
		}
		err = v.online(ctx, func(ctx context.Context) (err error) {
			if v.connected.current() != nil { // tentative changes would keep files from being fetched
				v.flushWithin(ctx)
			}
			if reports, used, err = v.local.Hoard.Refresh(ctx, workers, budget); len(reports) > 0 {
				v.t.learnRoute(ctx, v, true)
			}
			return err
		})
		if err == nil {
			err = v.local.Sync()
		}
		if !isMiss(err) {
			return reports, used, err
		}
	}
	return v.local.Hoard.Refresh(ctx, 0, budget)
}

func (t *Tree) runHoard(ctx context.Context) {
	var least time.Duration
	for ctx.Err() == nil {
		began := clock.Now()
		if _, err := t.Hoard(ctx, true); err != nil && ctx.Err() == nil {
			t.cfg.Log.Warn("cannot update the kept files", "err", err)
		}
		took := clock.Now().Sub(began)
		most := min(max(hoardEvery, hoardRest*took), hoardMost)
		if !t.partial() { // otherwise the files keep changing, and the pause grows
			least = 0
		}
		least = min(max(2*least, min(noticedRest*took, hoardEvery), tick), most)
		t.restHoard(ctx, least, most)
	}
}

// restHoard pauses between two refreshes, and only for the least time if a change is known.
func (t *Tree) restHoard(ctx context.Context, least, most time.Duration) {
	for end, pause := clock.Now().Add(most), least; clock.Now().Before(end); pause = tick {
		select {
		case <-time.After(pause):
		case <-t.hoardDue:
			return
		case <-ctx.Done():
			return
		}
		if t.partial() {
			return
		}
	}
}

func (t *Tree) partial() bool { return slices.ContainsFunc(t.all(), (*volume).partial) }

// Watched is what some processes have opened.
type Watched struct {
	// Paths are the files, directories and symbolic links in volumes that allow offline work.
	Paths []string
	// Strict names the other volumes that were used.
	Strict []string
	// Truncated says that there were too many to record them all.
	Truncated bool
}

type watch struct {
	match func(thread uint32) bool
	paths map[ids.Inode]string // as first seen; empty in other volumes
}

type watches struct {
	any atomic.Bool
	mu  sync.Mutex
	all map[*watch]bool
}

func (ws *watches) note(t *Tree, req vfs.Request, ino ids.Inode) {
	if !ws.any.Load() || req.Pid == 0 {
		return
	}
	p := ""
	if v := t.of(ino); v != nil {
		p = v.pathOf(ino)
	} else {
		ino = ino.Volume().Root()
	}
	ws.mu.Lock()
	defer ws.mu.Unlock()
	for w := range ws.all {
		if _, seen := w.paths[ino]; !seen && len(w.paths) < maxWatched && w.match(req.Pid) {
			w.paths[ino] = p
		}
	}
}

func (ws *watches) set(w *watch, on bool) {
	ws.mu.Lock()
	defer ws.mu.Unlock()
	if ws.all == nil {
		ws.all = map[*watch]bool{}
	}
	if ws.all[w] = true; !on {
		delete(ws.all, w)
	}
	ws.any.Store(len(ws.all) > 0)
}

// Watch records what the threads that match open, until stop is called. match runs during their requests, one at a
// time, and must not use the mount.
func (t *Tree) Watch(match func(thread uint32) bool) (stop func() Watched) {
	w := &watch{match: match, paths: map[ids.Inode]string{}}
	t.watches.set(w, true)
	return func() Watched {
		t.watches.set(w, false)
		paths, strict := map[string]bool{}, map[string]bool{}
		for ino, first := range w.paths {
			if v := t.of(ino); v != nil && first != "" {
				paths[first], paths[v.pathOf(ino)] = true, true // it may have been replaced or renamed since
			} else {
				strict[t.cfg.Volumes()[ino.Volume()].Name] = true
			}
		}
		return Watched{slices.Sorted(maps.Keys(paths)), slices.Sorted(maps.Keys(strict)), len(w.paths) >= maxWatched}
	}
}
