package localcopy

import (
	"fmt"
	"io"
	"maps"
	"path"
	"slices"
	"strings"
	"sync"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/wire"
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

// ConflictList keeps the conflicts that reintegration has found, until the user resolves them.
type ConflictList struct {
	mu            *sync.Mutex // Copy.mu
	user, machine string      // appear in conflict names
	now           func() time.Time
	sync          func() error // Copy.Sync
	store         *store
	chunks        *chunkStore
	tree          *tree

	byID map[uint64]*conflict
}

func (cl *ConflictList) load(id uint64, data []byte) error {
	cl.byID[id] = &conflict{}
	return wire.Unmarshal(data, cl.byID[id])
}

// markContent protects the common ancestors from a sweep.
func (cl *ConflictList) markContent(mark func(*content)) {
	for _, c := range cl.byID {
		mark(c.Base)
	}
}

// copies returns the names that the conflicts give for this machine's versions.
func (cl *ConflictList) copies() map[Link]bool {
	links := map[Link]bool{}
	for _, c := range cl.byID {
		links[Link{c.At.Dir, c.Copy}] = true
	}
	return links
}

// nameFor returns today's conflict name with a serial number for a name.
func (cl *ConflictList) nameFor(name string, serial int) string {
	return conflictName(name, cl.user, cl.machine, cl.now(), serial)
}

// report records a conflict. The caller may complete the result until it releases Copy.mu.
func (cl *ConflictList) report(l Link, kind Kind, copyName string, ancestor *node) *conflict {
	c := &conflict{At: l, Path: cl.tree.path(l), Kind: kind, Copy: copyName, Time: cl.now().UnixNano()}
	if ancestor != nil && ancestor.base().Attr.Size <= maxBase {
		c.Base = ancestor.base().Data
	}
	id := uint64(cl.tree.tick())
	cl.byID[id] = c
	cl.store.put(tagConflict, id, "", c)
	return c
}

// List returns the unresolved conflicts, oldest first.
func (cl *ConflictList) List() (list []Conflict) {
	cl.mu.Lock()
	defer cl.mu.Unlock()
	for _, id := range slices.Sorted(maps.Keys(cl.byID)) {
		c := cl.byID[id]
		out := Conflict{ID: id, Kind: c.Kind, Path: c.Path, Detail: c.Detail, Time: time.Unix(0, c.Time), HasBase: c.Base != nil}
		if cl.tree.within(cl.tree.node(c.At.Dir), cl.tree.node(cl.tree.root())) {
			out.Path = cl.tree.path(c.At)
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
func (cl *ConflictList) WriteBase(id uint64, w io.Writer) error {
	cl.mu.Lock()
	c := cl.byID[id]
	if c == nil || c.Base == nil {
		cl.mu.Unlock()
		return errs.E(errs.NotFound, "read common ancestor", "", "this machine has none for that conflict")
	}
	defer cl.chunks.release(cl.chunks.hold(c.Base))
	cl.mu.Unlock()
	return cl.chunks.writeTo(w, c.Base)
}

// Resolved forgets a conflict. It changes no file.
func (cl *ConflictList) Resolved(id uint64) error {
	cl.mu.Lock()
	delete(cl.byID, id)
	cl.store.put(tagConflict, id, "", nil)
	cl.mu.Unlock()
	return cl.sync()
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
