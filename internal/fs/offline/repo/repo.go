// Package repo recognises repositories: directories whose files make sense only together, because they hold a version
// control system's history or a database. Paths are relative to that directory. The package is pure.
package repo

import (
	"path"
	"slices"
	"strings"
)

// Role is what a file or directory means to its repository.
type Role uint8

// The roles.
const (
	Other   Role = iota
	State        // programs change at least one of these whenever they change the repository
	Object       // immutable, and named after its content
	Scratch      // derived or temporary, so that either side's version will do
	Lock         // exists while a program changes the repository
)

// Layout is one program's kind of repository.
type Layout struct {
	Name string

	dirs    []string // the directory has one of these names,
	markers []string // or all of these entries
	// Patterns as in path.Match. One that ends in a slash also matches everything below. state includes its parents.
	state, scratch, locks []string
}

// Git is the only layout whose two sides can be merged.
var Git = &Layout{Name: "Git repository", markers: []string{"HEAD", "objects", "refs"}}

var layouts = []*Layout{
	{Name: "Git repository", markers: []string{"HEAD", "objects", "reftable"},
		state: []string{"HEAD", "index", "reftable/", "worktrees/", "objects", "objects/pack/"}, locks: []string{"*.lock", "reftable/*.lock"}},
	Git,
	{Name: "Mercurial repository", dirs: []string{".hg"},
		state:   []string{"dirstate*", "branch", "bookmarks*", "requires", "merge/", "store", "store/00*", "store/phaseroots", "store/obsstore", "store/bookmarks"},
		scratch: []string{"cache/", "wcache/", "blackbox.log*"}, locks: []string{"wlock", "store/lock"}},
	{Name: "Subversion working copy", dirs: []string{".svn"}, state: []string{"wc.db*"}, scratch: []string{"tmp/"}},
	{Name: "Subversion repository", markers: []string{"format", "db", "hooks", "locks"},
		state: []string{"db", "db/current", "db/txn-current", "db/min-unpacked-rev", "db/format", "db/write-lock"}},
	{Name: "repository", dirs: []string{".bzr", ".jj", ".pijul", ".sl", "_darcs"}, state: []string{"*/"}},
	{Name: "LevelDB or RocksDB database", markers: []string{"CURRENT", "LOCK"}, state: []string{"CURRENT", "LOCK", "MANIFEST-*", "*.log"}},
	{Name: "PostgreSQL database", markers: []string{"PG_VERSION", "global"}, state: []string{"postmaster.pid", "global", "global/pg_control", "pg_wal/"}},
}

// Detect returns the layout of a directory, or nil. has reports whether it has an entry.
func Detect(name string, has func(entry string) bool) *Layout {
	for _, l := range layouts {
		if slices.Contains(l.dirs, name) || len(l.markers) > 0 && !slices.ContainsFunc(l.markers, func(e string) bool { return !has(e) }) {
			return l
		}
	}
	return nil
}

// Role returns the role of a path.
func (l *Layout) Role(p string) Role {
	switch {
	case l == Git:
		return gitRole(p)
	case matches(p, l.locks...):
		return Lock
	case matches(p, l.scratch...):
		return Scratch
	case matches(p, l.state...):
		return State
	}
	return Other
}

// Bulk reports whether a path may be added before the state that refers to it, and removed afterwards.
func (l *Layout) Bulk(p string) bool { return l == Git && matches(p, "objects/", "lfs/", "annex/") }

func matches(p string, patterns ...string) bool {
	return slices.ContainsFunc(patterns, func(pattern string) bool {
		pattern, below := strings.CutSuffix(pattern, "/")
		for p := p; p != "." && p != "/"; p = path.Dir(p) {
			if ok, _ := path.Match(pattern, p); ok || !below { // the patterns are constant
				return ok
			}
		}
		return false
	})
}
