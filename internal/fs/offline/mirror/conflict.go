package mirror

import (
	"fmt"
	"io"
	"maps"
	"path"
	"slices"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/fs/meta"
)

// Kind says how the two sides of a conflict differ. "Here" is this machine, and "there" is the cluster.
type Kind string

// The kinds.
const (
	BothChanged      Kind = "both-changed"
	BothCreated      Kind = "both-created"
	RemovedThere     Kind = "removed-there" // changed or renamed here
	RemovedHere      Kind = "removed-here"  // changed there
	RenamedThere     Kind = "renamed-there" // renamed differently or removed here
	AttributesDiffer Kind = "attributes"
	// Repository is a directory whose files belong together. Copy has this machine's side, whole.
	Repository Kind = "repository"
	// GitDiverged is a merged Git repository. Copy is a file in it, which lists where this machine's refs are kept.
	GitDiverged Kind = "git"
)

const (
	// maxBase is the size of the largest common ancestor that a conflict keeps for merging.
	maxBase = 16 << 20
	// maxLabel is how many bytes a conflict name takes from the user, the machine and the extension.
	maxLabel = 32
)

type conflict struct {
	At      Link     `cbor:"1,keyasint"`
	Path    string   `cbor:"2,keyasint"` // in case the directory is no longer cached
	Kind    Kind     `cbor:"3,keyasint"`
	Copy    string   `cbor:"4,keyasint,omitempty"`
	Grouped bool     `cbor:"5,keyasint,omitempty"`
	Detail  string   `cbor:"6,keyasint,omitempty"`
	Time    int64    `cbor:"7,keyasint"`
	Base    *content `cbor:"8,keyasint,omitempty"`
}

// Conflict is a change that could not be merged. The cluster's version, if it has one, is at Path.
type Conflict struct {
	ID   uint64
	Kind Kind
	Path string
	// Copy is the path of this machine's version. It is empty if no second version was needed.
	Copy string
	// Suffixes lead from Path and Copy to the further files of a database, which may or may not exist.
	Suffixes []string
	Detail   string
	Time     time.Time
	// HasBase says that the version from which both sides started is available.
	HasBase bool
}

// report records a conflict. The caller may complete the result until it unlocks the Mirror.
func (m *Mirror) report(l Link, kind Kind, copyName string, ancestor *node) *conflict {
	c := &conflict{At: l, Path: m.path(l), Kind: kind, Copy: copyName, Time: m.cfg.Now().UnixNano()}
	if ancestor != nil && ancestor.base().Attr.Size <= maxBase {
		c.Base = ancestor.base().Data
	}
	id := uint64(m.tick())
	m.head.conflicts[id] = c
	m.store.put(tagConflict, id, "", c)
	return c
}

// Conflicts returns the unresolved conflicts, oldest first.
func (m *Mirror) Conflicts() (list []Conflict) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, id := range slices.Sorted(maps.Keys(m.head.conflicts)) {
		c := m.head.conflicts[id]
		out := Conflict{ID: id, Kind: c.Kind, Path: c.Path, Detail: c.Detail, Time: time.Unix(0, c.Time), HasBase: c.Base != nil}
		if m.within(m.nodes[c.At.Dir], m.nodes[m.cfg.Volume.Root()]) {
			out.Path = m.path(c.At)
		}
		if c.Kind == GitDiverged {
			out.Path, out.Copy = path.Clean(out.Path), path.Join(out.Path, c.Copy)
		} else if c.Copy != "" {
			out.Copy = path.Join(path.Dir(out.Path), c.Copy)
		}
		if c.Grouped {
			out.Suffixes = suffixes[1:]
		}
		list = append(list, out)
	}
	return list
}

// WriteBase writes the version from which both sides of a conflict started.
func (m *Mirror) WriteBase(id uint64, w io.Writer) error {
	m.mu.Lock()
	c := m.head.conflicts[id]
	if c == nil || c.Base == nil {
		m.mu.Unlock()
		return errs.E(errs.NotFound, "read common ancestor", "", "this machine has none for that conflict")
	}
	defer m.release(m.hold(c.Base))
	m.mu.Unlock()
	return m.store.writeTo(w, c.Base)
}

// Resolved forgets a conflict. It changes no file.
func (m *Mirror) Resolved(id uint64) error {
	m.mu.Lock()
	delete(m.head.conflicts, id)
	m.store.put(tagConflict, id, "", nil)
	m.mu.Unlock()
	return m.Sync()
}

// copyName returns a conflict name for l whose whole group is free on both sides, and that no conflict refers to.
func (r *rebase) copyName(l Link) string {
	m := r.m
	if r.listed == nil {
		r.listed = map[Link]bool{}
		for _, c := range m.head.conflicts {
			r.listed[Link{c.At.Dir, c.Copy}] = true
		}
	}
	for i := 1; ; i++ {
		name := conflictName(l.Name, m.cfg.User, m.cfg.Machine, m.cfg.Now(), i)
		taken := func(suffix string) bool {
			c := Link{l.Dir, name + suffix}
			return r.listed[c] || m.at(c) != nil || m.changes[c] != nil || r.at(c) != 0
		}
		if !slices.ContainsFunc(suffixes, taken) {
			return name
		}
	}
}

// conflictName keeps the extension, so that programs still recognise the file.
func conflictName(name, user, machine string, now time.Time, serial int) string {
	ext := path.Ext(name)
	if ext == name || len(ext) > maxLabel {
		ext = ""
	}
	mark := fmt.Sprintf(".conflict-%s-%s-%s", label(user), label(machine), now.Format(time.DateOnly))
	if serial > 1 {
		mark += fmt.Sprint("-", serial)
	}
	return shorten(strings.TrimSuffix(name, ext), meta.MaxName-len(mark+ext+"-journal")) + mark + ext
}

func label(s string) string {
	return shorten(strings.Map(func(r rune) rune {
		if unicode.IsLetter(r) || unicode.IsDigit(r) || r == '-' {
			return r
		}
		return '_'
	}, s), maxLabel)
}

// shorten cuts s to at most n bytes without splitting a character.
func shorten(s string, n int) string {
	if len(s) <= n {
		return s
	}
	for n > 0 && !utf8.RuneStart(s[n]) {
		n--
	}
	return s[:n]
}
