package gitmerge

import "strings"

// mergeLines merges lists of lines, which are equal if their keys are. It omits what either side has removed, and ends
// with what last has added.
func mergeLines(base, first, last string, key func(string) string) (merged []string) {
	index := func(text string) map[string]bool {
		set := map[string]bool{}
		for line := range strings.Lines(text) {
			set[key(line)] = true
		}
		return set
	}
	inBase, inLast := index(base), index(last)
	for line := range strings.Lines(first) {
		if inBase[key(line)] == inLast[key(line)] {
			merged = append(merged, strings.TrimSuffix(line, "\n")+"\n")
		}
	}
	for line := range strings.Lines(last) {
		if !inBase[key(line)] {
			merged = append(merged, line)
		}
	}
	return merged
}

// event is a reflog's line without the previous value, which Git rewrites when it drops the line before.
func event(line string) string {
	_, rest, _ := strings.Cut(line, " ")
	return rest
}

func newValue(line string) string {
	value, _, _ := strings.Cut(event(line), " ")
	return value
}

func mergeLog(base, first, last string) string {
	if first == base || first == last {
		return last
	} else if last == base {
		return first
	}
	lines := mergeLines(base, first, last, event)
	for i := 1; i < len(lines); i++ { // Git warns of gaps
		lines[i] = newValue(lines[i-1]) + " " + event(lines[i])
	}
	return strings.Join(lines, "")
}

func (m *merger) mergeLog(p string, mineLast bool) {
	first, last := m.mine.files[p], m.theirs.files[p]
	if first == "" { // my side has removed what theirs keeps
		return
	}
	if mineLast {
		first, last = last, first
	}
	m.files.set(p, mergeLog(m.base.files[p], first, last))
}

// mergeStash merges the stashes. They are the lines of a log, and the ref is the last of them.
func (m *merger) mergeStash() {
	const p = "logs/" + stash
	log, top := mergeLog(m.base.files[p], m.mine.files[p], m.theirs.files[p]), ""
	for line := range strings.Lines(log) {
		top = newValue(line)
	}
	m.files.set(p, log)
	m.refs.set(stash, top)
	for _, s := range []side{m.theirs, m.mine} { // "git reflog expire" can leave a stash without a log
		switch value := s.refs[stash]; {
		case strings.Contains(log, value) || value == m.refs[stash]:
		case value == m.base.refs[stash] && m.mine.refs[stash] != m.theirs.refs[stash]:
		case m.refs[stash] == "":
			m.refs[stash] = value
		default:
			m.refs[m.refs.beside(stash, m.mark)] = value
		}
	}
}
