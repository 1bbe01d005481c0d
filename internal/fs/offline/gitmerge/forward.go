package gitmerge

import (
	"maps"
	"slices"
	"strings"
)

// Ancestry reports whether a commit certainly has an ancestor. It need not look beyond the commit stop.
type Ancestry func(commit, ancestor, stop string) bool

// fastForward finds the branches that both sides have advanced along one line. It moves their bases up to the side that
// is behind, so that only the other has changed them.
func (m *merger) fastForward(descends Ancestry) {
	for _, name := range keys(m.mine.refs) {
		base, mine, theirs := m.base.refs[name], m.mine.refs[name], m.theirs.refs[name]
		if mine == base || theirs == base || mine == theirs || theirs == "" || !strings.HasPrefix(name, "refs/heads/") && !tracking(name) {
			continue
		}
		for _, sides := range [][2]side{{m.mine, m.theirs}, {m.theirs, m.mine}} {
			behind, ahead := sides[0], sides[1]
			dirs, ok := m.followers(name, behind, ahead)
			if old := behind.refs[name]; ok && descends(ahead.refs[name], old, base) && (base == "" || descends(old, base, "")) { // a reset is no advance
				m.base.refs[name] = old
				for _, dir := range dirs {
					m.base.checkouts[dir] = behind.checkouts[dir]
				}
				break
			}
		}
	}
}

// followers returns the worktrees that have a branch checked out, and whether all of them can follow it. Working files
// merge one by one, so they match the index that is ahead only if that has every change of the other.
func (m *merger) followers(branch string, behind, ahead side) (dirs []string, ok bool) {
	for _, dir := range keys(behind.checkouts, ahead.checkouts) {
		uses := func(s side) bool {
			_, via := s.head(dir)
			return !s.bare(dir) && slices.Contains(via, branch)
		}
		if !uses(behind) && !uses(ahead) {
			continue
		}
		base, rest := m.base.checkouts[dir], maps.Clone(behind.checkouts[dir])
		if !uses(behind) || !containsChanges(ahead.checkouts[dir]["index"], base["index"], rest["index"]) {
			return nil, false
		}
		if rest["index"] = base["index"]; !maps.Equal(rest, base) {
			return nil, false
		}
		dirs = append(dirs, dir)
	}
	return dirs, true
}

// containsChanges reports whether an index has all differences between two others.
func containsChanges(index, from, to string) bool {
	has, before, after := entrySet(index), entrySet(from), entrySet(to)
	return has != nil && before != nil && after != nil &&
		!slices.ContainsFunc(keys(before, after), func(e string) bool { return before[e] != after[e] && has[e] != after[e] })
}

// tracking reports whether a ref is a copy of another repository's.
func tracking(name string) bool {
	return strings.HasPrefix(name, "refs/remotes/") || strings.HasPrefix(name, "refs/prefetch/")
}
