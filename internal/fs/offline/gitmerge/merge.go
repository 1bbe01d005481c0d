// Package gitmerge merges the state of two copies of a Git repository: refs, reflogs, stashes and checkouts. It is pure,
// and reads no objects; the caller keeps those of both sides.
//
// # Terms
//
//   - Mine is the laptop's side, and theirs the cluster's.
//   - A checkout is a worktree's HEAD, the commit that it leads to, its index, and any operation in progress.
//   - A mark is a word that names one conflict. It is the suffix of the refs that keep my side, and the name of the
//     record, a file in the repository that lists them.
//
// # Invariants
//
//   - A commit that either side has given a ref or a HEAD stays reachable.
//   - A checkout comes whole from one side, so the next commit reverts nothing.
//   - Where the sides disagree, theirs keeps its place.
package gitmerge

import (
	"maps"
	"slices"
	"strings"

	"github.com/unum-os/unum/internal/fs/offline/repo"
)

// Files has the contents of a repository's files of role repo.State, by path.
type Files map[string]string

// Result is the outcome of a merge.
type Result struct {
	Files Files
	// Unmerged lists files that both sides have changed, and that the caller must treat as ordinary ones.
	Unmerged []string
	// Conflicts describes what the record lists. There is no record if it is empty.
	Conflicts []string
	Record    string
	// Contributed says that my side has added something, which may need any of its objects.
	Contributed bool
}

// side is one state of the repository.
type side struct {
	files     Files
	refs      refs
	checkouts map[string]Files // by the worktree's directory
}

func parse(f Files) side {
	s := side{f, readRefs(f), map[string]Files{}}
	for p, data := range f {
		if dir, rest := repo.Worktree(p); repo.Checkout(p) {
			if s.checkouts[dir] == nil {
				s.checkouts[dir] = Files{}
			}
			s.checkouts[dir][rest] = data
		}
	}
	return s
}

type merger struct {
	base, mine, theirs side
	mark               string

	files    Files
	refs     refs
	diverged map[string]bool // refs whose change on my side does not apply
	record   record
}

// Merge merges two sides that started from base. No file or ref of either may contain the mark; see Uses.
func Merge(base, mine, theirs Files, mark string, descends Ancestry) (r Result) {
	m := &merger{base: parse(base), mine: parse(mine), theirs: parse(theirs), mark: mark, files: Files{}, diverged: map[string]bool{}}
	maps.Copy(m.files, theirs)
	m.fastForward(descends)
	m.mergeRefs()
	m.mergeCheckouts()
	m.keepDiverged()
	m.mergeStash()
	m.refs.write(m.files)
	m.files.set("shallow", strings.Join(mergeLines(base["shallow"], theirs["shallow"], mine["shallow"], strings.TrimSpace), ""))
	if config, ok := mergeConfig(base["config"], mine["config"], theirs["config"]); ok {
		m.files.set("config", config)
	} else {
		r.Unmerged = []string{"config"}
	}
	r.Files, r.Conflicts, r.Record, r.Contributed = m.files, m.record.describe(), m.record.String(), !maps.Equal(m.files, theirs)
	return r
}

// Uses reports whether a mark is taken.
func (f Files) Uses(mark string) bool {
	return strings.Contains(f[packedRefs], mark) || slices.ContainsFunc(keys(f), func(p string) bool { return strings.Contains(p, mark) })
}

// set removes the file if data is empty.
func (f Files) set(p, data string) {
	if data != "" {
		f[p] = data
	} else if f[p] != "" {
		delete(f, p)
	}
}

func keys[M ~map[string]V, V any](all ...M) (list []string) {
	for _, m := range all {
		list = slices.AppendSeq(list, maps.Keys(m))
	}
	slices.Sort(list)
	return slices.Compact(list)
}

func (m *merger) mergeRefs() {
	m.refs = maps.Clone(m.theirs.refs)
	for _, name := range keys(m.base.refs, m.mine.refs) {
		switch base, mine, theirs := m.base.refs[name], m.mine.refs[name], m.theirs.refs[name]; {
		case name == stash || mine == base || mine == theirs:
		case theirs == base:
			m.refs.set(name, mine)
		default:
			m.diverged[name] = true
		}
	}
}

// reject takes my change of a ref back.
func (m *merger) reject(name string) {
	m.refs.set(name, m.theirs.refs[name])
	m.diverged[name] = true
}

// rejectObstructed rejects my new refs that cannot coexist with theirs, such as "a" with "a/b".
func (m *merger) rejectObstructed() {
	for _, name := range keys(m.refs) {
		if parent := m.refs.above(name); parent != "" && m.theirs.refs[name] == "" {
			m.reject(name)
		} else if parent != "" {
			m.reject(parent)
		}
	}
}

// keepDiverged gives my side of each diverged ref another name, and gives every ref its log.
func (m *merger) keepDiverged() {
	for _, name := range keys(m.mine.refs, m.theirs.refs) {
		log := "logs/" + name
		switch {
		case m.diverged[name]:
			kept := ""
			if value := m.mine.refs[name]; value != "" {
				kept = m.refs.beside(name, m.mark)
				m.refs[kept] = value
				m.files.set("logs/"+kept, m.mine.files[log])
			}
			if !tracking(name) { // the next fetch corrects those
				m.record.refs = append(m.record.refs, saved{name, kept})
			}
		case m.refs[name] == "":
			delete(m.files, log)
		default:
			m.mergeLog(log, m.refs[name] != m.theirs.refs[name])
		}
	}
}

// mergeConfig merges the configuration if both sides have only appended different sections, as for new branches.
func mergeConfig(base, mine, theirs string) (merged string, ok bool) {
	switch {
	case mine == base || mine == theirs:
		return theirs, true
	case theirs == base:
		return mine, true
	}
	added, appended := strings.CutPrefix(mine, base)
	for line := range strings.Lines(added) {
		if strings.HasPrefix(line, "[") && strings.Contains(theirs, line) {
			return "", false
		}
	}
	return theirs + added, appended && strings.HasPrefix(added, "[") && strings.HasSuffix(theirs, "\n")
}
