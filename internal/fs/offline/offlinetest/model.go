// Package offlinetest generates random work for the two sides of a partition, and judges the merged result. It knows
// nothing of how the merge works.
package offlinetest

import (
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"path"
	"slices"
	"strings"
	"syscall"
)

// File is what a path leads to.
type File struct {
	Ino  uint64
	Mode uint32 // with the type
	Data string // a file's content or a link's target
}

// IsDir reports whether it is a directory.
func (f File) IsDir() bool { return f.Mode&syscall.S_IFMT == syscall.S_IFDIR }

// Tree has all files by relative path. "." is the top directory.
type Tree map[string]File

// Kind is what an Op does.
type Kind string

// The kinds. Write creates or truncates Path. Replace writes Path with the suffix ".tmp", and renames that.
const (
	Write   Kind = "write"
	Append  Kind = "append"
	Replace Kind = "replace"
	Mkdir   Kind = "mkdir"
	Symlink Kind = "symlink"
	Link    Kind = "link"
	Rename  Kind = "rename"
	Remove  Kind = "remove" // with everything below it
	Chmod   Kind = "chmod"
)

// Op is a change that is valid in the Tree for which it was drawn.
type Op struct {
	Kind     Kind
	Path, To string
	Data     string // unique
	Mode     uint32
}

// Names is a small pool of names, so that the sides collide often.
var Names = []string{"a", "b", "c", "d", "a-wal"}

// Draw returns a random change that concerns only the given names. Kinds, if given, replace the usual mix, and one of
// them must be possible.
func Draw(r *rand.Rand, t Tree, names []string, kinds ...Kind) Op {
	var dirs, own []string
	for _, p := range slices.Sorted(maps.Keys(t)) {
		mine := slices.Contains(names, path.Base(p))
		if mine {
			own = append(own, p)
		}
		if p == "." || mine && t[p].IsDir() {
			dirs = append(dirs, p)
		}
	}
	if len(kinds) == 0 {
		kinds = []Kind{Write, Write, Append, Append, Replace, Mkdir, Mkdir, Mkdir, Symlink, Link, Rename, Rename, Rename, Remove, Chmod}
	}
	name := func() string { return path.Join(dirs[r.IntN(len(dirs))], names[r.IntN(len(names))]) }
	for {
		op := Op{Kind: kinds[r.IntN(len(kinds))], Path: name(), To: name(), Data: fmt.Sprintf("%010x;", r.Uint64()>>24), Mode: 0o700 | r.Uint32N(0o100)}
		if len(own) > 0 && r.IntN(2) == 0 {
			op.Path = own[r.IntN(len(own))]
		}
		if t.allows(op) {
			return op
		}
	}
}

func (t Tree) allows(op Op) bool {
	f, exists := t[op.Path]
	to, taken := t[op.To]
	regular := f.Mode&syscall.S_IFMT == syscall.S_IFREG
	switch op.Kind {
	case Write, Replace:
		return !exists || regular
	case Append:
		return regular
	case Mkdir, Symlink:
		return !exists
	case Link:
		return regular && !taken
	case Rename:
		return exists && !strings.HasPrefix(op.To, op.Path+"/") && (!taken || !f.IsDir() && !to.IsDir() && f.Ino != to.Ino)
	case Chmod:
		return regular || f.IsDir()
	}
	return exists
}

// Contents counts the names of each content.
func (t Tree) Contents() map[string]int {
	count := map[string]int{}
	for _, f := range t {
		if f.Data != "" {
			count[f.Data]++
		}
	}
	return count
}

// Equal compares names, modes, contents and hard links, but not inode numbers.
func Equal(a, b Tree) error {
	if x, y := a.String(), b.String(); x != y {
		return fmt.Errorf("the trees differ:\n%s\n%s", x, y)
	}
	return nil
}

// String lists the files, with inodes numbered in the order of their names.
func (t Tree) String() string {
	var s strings.Builder
	numbers := map[uint64]int{}
	for _, p := range slices.Sorted(maps.Keys(t)) {
		f := t[p]
		if numbers[f.Ino] == 0 {
			numbers[f.Ino] = len(numbers) + 1
		}
		fmt.Fprintf(&s, "  %s #%d %o %s\n", p, numbers[f.Ino], f.Mode, f.Data)
	}
	return s.String()
}

// Conflict is a conflict that the laptop lists. Only the last names of its paths matter.
type Conflict struct{ Path, Copy string }

// Merge is the outcome of a partition. Both sides started from Base, and Laptop and Cluster are their trees before the
// merge. Base, Cluster and Merged have the cluster's inode numbers.
type Merge struct {
	Base, Laptop, Cluster, Merged Tree
	Conflicts                     []Conflict
}

// Check returns the promises that the merge has broken.
func (m Merge) Check() (err error) {
	fail := func(format string, args ...any) { err = errors.Join(err, fmt.Errorf(format, args...)) }
	base, laptop, cluster, merged := m.Base.Contents(), m.Laptop.Contents(), m.Cluster.Contents(), m.Merged.Contents()
	for _, side := range []map[string]int{laptop, cluster} {
		for data := range side {
			if merged[data] == 0 && (base[data] == 0 || base[data] == 1 && laptop[data] > 0 && cluster[data] > 0) {
				fail("content %s was lost", data)
			}
		}
	}
	for _, p := range slices.Concat(m.emptied(m.Laptop, m.Cluster), m.emptied(m.Cluster, m.Laptop)) {
		fail("%s was lost from a directory that one side moved and the other removed", p)
	}
	listed := func(p string, of func(Conflict) string) bool {
		stem := func(p string) string { return strings.TrimSuffix(path.Base(p), "-wal") }
		return slices.ContainsFunc(m.Conflicts, func(c Conflict) bool { return stem(of(c)) == stem(p) })
	}
	for p, f := range m.Merged {
		if f.Data != "" && laptop[f.Data]+cluster[f.Data] == 0 {
			fail("%s has content that neither side had", p)
		}
		if strings.Contains(path.Base(p), ".conflict-") && !listed(p, func(c Conflict) string { return c.Copy }) {
			fail("the conflict copy %s is not listed", p)
		}
	}
	old, places, modes := map[uint64]bool{}, map[string]File{}, map[string]uint32{}
	for p, f := range m.Base {
		old[f.Ino] = true
		for _, mine := range m.Laptop {
			if mine.Ino == f.Ino && mine.Mode != f.Mode {
				modes[m.Base.place(p)] = mine.Mode
			}
		}
	}
	for p, f := range m.Merged {
		places[m.Merged.place(p)] = f
	}
	for p, f := range m.Cluster {
		stayed := places[m.Cluster.place(p)]
		if mode, ok := modes[m.Cluster.place(p)]; ok && stayed.Mode == mode { // a replacement gets the laptop's chmod
			stayed.Mode = f.Mode
		}
		if !old[f.Ino] && stayed != f {
			fail("the cluster's new file %s did not stay", p)
		}
		mine := m.Laptop[p]
		rewritten := f.Data != "" && mine.Data != "" && base[f.Data]+base[mine.Data] == 0
		if rewritten && m.Laptop.place(p) == m.Cluster.place(p) && !listed(p, func(c Conflict) string { return c.Path }) {
			fail("both sides wrote %s, and no conflict is listed", p)
		}
	}
	if err != nil {
		fail("base:\n%vlaptop:\n%vcluster:\n%vmerged:\n%vconflicts: %v", m.Base, m.Laptop, m.Cluster, m.Merged, m.Conflicts)
	}
	return err
}

// emptied returns the files that the merge has lost although one side had moved their directory out of the way of the
// other's removal.
func (m Merge) emptied(mover, remover Tree) (lost []string) {
	before, left, merged := m.Base.places(), remover.places(), m.Merged.Contents()
	for p, f := range mover {
		if f.Data == "" || merged[f.Data] > 0 || left[f.Ino] != "" {
			continue
		}
		for dir := path.Dir(p); dir != "." && left[mover[dir].Ino] == ""; dir = path.Dir(dir) {
			if before[mover[dir].Ino] != mover.place(dir) {
				lost = append(lost, p)
				break
			}
		}
	}
	return lost
}

// places returns a place of each inode.
func (t Tree) places() map[uint64]string {
	places := map[uint64]string{}
	for p, f := range t {
		places[f.Ino] = t.place(p)
	}
	return places
}

// place identifies a name however its directory is moved.
func (t Tree) place(p string) string { return fmt.Sprint(t[path.Dir(p)].Ino, "/", path.Base(p)) }
