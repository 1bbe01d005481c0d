package txfs

import (
	"cmp"
	"iter"
	"maps"
	"math"
	"path"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
)

// The kinds of Change.
const (
	Added    = "added"
	Modified = "modified"
	Deleted  = "deleted"
	Renamed  = "renamed"
)

// Change is a difference between the base and the view. Paths start at the file system's root.
type Change struct{ Kind, Path, From string }

// places has one name for each inode that the transaction has met.
type places map[ids.Inode]place

// path returns the path of a name in a directory, or of the directory if name is empty. It shortens paths that
// no system call would accept.
func (v *View) path(known places, at place) string {
	names := []string{at.name}
	for ino, size := at.dir, 0; ino != ids.RootInode; {
		if vol := v.volumes[ino.Volume()]; vol != nil && ino == vol.id.Root() {
			ino = vol.entry
		}
		p, ok := known[ino]
		if !ok || size > unix.PathMax {
			names = append(names, "...")
			break
		}
		ino, names, size = p.dir, append(names, p.name), size+len(p.name)+1
	}
	names = append(names, "/")
	slices.Reverse(names)
	return path.Join(names...)
}

func (v *View) basePlaces() places {
	known := places{}
	for _, vol := range v.volumes {
		for at, ino := range vol.names {
			if ino != 0 {
				known[ino] = at
			}
		}
	}
	return known
}

// Path returns where an inode of the read set is in the base, followed by name.
func (v *View) Path(ino ids.Inode, name string) string {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.path(v.basePlaces(), place{ino, name})
}

// Refused returns a path that a program has asked for although views omit it, or "".
func (v *View) Refused() string {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.refused.dir == 0 {
		return ""
	}
	return v.path(v.basePlaces(), v.refused)
}

// naming compares the names of the base with those of the drafts.
type naming struct {
	before, after places
	order         []place             // all names that were read or changed, in the order of their last changes
	now           map[place]ids.Inode // what they lead to
	left          map[ids.Inode]place // a name that an inode has lost
	arrived       map[ids.Inode]place // a name that an inode has gained
}

func (v *View) naming() (*naming, error) {
	n := &naming{before: v.basePlaces(), after: places{}, now: map[place]ids.Inode{}, left: places{}, arrived: places{}}
	last, count := map[place]int{}, 0 // the number of the last operation on a name
	for _, vol := range v.volumes {
		maps.Copy(n.now, vol.names)
		for op := range vol.logged {
			count++
			if at := (place{op.Parent, op.Name}); op.Dirs() != nil {
				n.now[at], last[at] = 0, count
			}
			if to := (place{op.ToParent, op.ToName}); op.Kind == meta.OpRename {
				n.now[to], last[to] = 0, count
			}
		}
	}
	rank := func(at place) int { return cmp.Or(last[at], math.MaxInt) }
	n.order = slices.SortedFunc(maps.Keys(n.now), func(a, b place) int {
		return cmp.Or(cmp.Compare(a.dir.Volume(), b.dir.Volume()), cmp.Compare(rank(a), rank(b)), a.compare(b))
	})
	for _, at := range n.order {
		vol := v.volumes[at.dir.Volume()]
		a, err := vol.draft.Lookup(at.dir, at.name)
		if err != nil && !errs.Has(err, errs.NotFound) {
			return nil, err
		}
		if n.now[at], n.after[a.Ino] = a.Ino, at; vol.names[at] != a.Ino {
			n.left[vol.names[at]], n.arrived[a.Ino] = at, at
		}
	}
	return n, nil
}

// Changes lists the net changes after Freeze, volume by volume: first the names, in the order of their last changes, and
// then the files that were modified in place. A deleted name and the source of a rename have their paths in the base.
func (v *View) Changes(emit func(Change) error) error {
	n, err := v.naming()
	if err != nil {
		return err
	}
	before, after, left, arrived := n.before, n.after, n.left, n.arrived
	var changes []Change
	report := func(c Change) { changes = append(changes, c) }
	for _, id := range slices.Sorted(maps.Keys(v.volumes)) {
		if v.volumes[id].edits[id.Root()] != 0 {
			report(Change{Kind: Modified, Path: v.path(after, place{dir: id.Root()})})
		}
	}
	for _, at := range n.order {
		vol := v.volumes[at.dir.Volume()]
		was, is := vol.names[at], n.now[at]
		vacant := was == 0 || left[was] == at && arrived[was].dir != 0
		renamed := is != 0 && arrived[is] == at && left[is].dir != 0
		if was != is && !vacant && (is == 0 || renamed) {
			report(Change{Kind: Deleted, Path: v.path(before, at)})
		}
		if renamed {
			report(Change{Renamed, v.path(after, at), v.path(before, left[is])})
		}
		switch same := renamed || was == is; {
		case is == 0 || same && vol.edits[is] == 0:
		case same || !vacant:
			report(Change{Kind: Modified, Path: v.path(after, at)})
		default:
			report(Change{Kind: Added, Path: v.path(after, at)})
		}
	}
	if err := v.Err(); err != nil {
		return err
	}
	for c := range byPath(changes) {
		if err := emit(c); err != nil {
			return err
		}
	}
	return nil
}

// byPath merges the changes of names that have the same path in different directories, as when a directory is replaced.
// Otherwise a path that still exists could be reported last as deleted.
func byPath(changes []Change) iter.Seq[Change] {
	deleted, filled := map[string]bool{}, map[string]bool{}
	for _, c := range changes {
		if c.Kind == Deleted {
			deleted[c.Path] = true
		} else {
			filled[c.Path] = true
		}
	}
	return func(yield func(Change) bool) {
		for _, c := range changes {
			switch {
			case c.Kind == Deleted && filled[c.Path], c.Kind == Renamed && c.From == c.Path:
				continue
			case c.Kind == Added && deleted[c.Path]:
				c.Kind = Modified
			case c.Kind == Renamed && deleted[c.Path] && !yield(Change{Kind: Deleted, Path: c.Path}):
				return
			}
			if !yield(c) {
				return
			}
		}
	}
}
