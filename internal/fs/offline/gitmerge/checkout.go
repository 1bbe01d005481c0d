package gitmerge

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
)

// bare reports whether a HEAD has no worktree, and merely names the default branch.
func (s side) bare(dir string) bool {
	return dir == "" && (s.checkouts[dir]["index"] == "" && !strings.Contains(s.files["config"], "\tbare = false") ||
		strings.Contains(s.files["config"], "\tbare = true"))
}

func (s side) head(dir string) (commit string, via []string) {
	return s.refs.follow(s.checkouts[dir]["HEAD"])
}

// moved returns the refs by which r would put another commit under a checkout.
func (s side) moved(dir string, r refs) []string {
	_, via := s.head(dir)
	return slices.DeleteFunc(via, func(name string) bool { return s.bare(dir) || r[name] == s.refs[name] })
}

func sameCheckout(dir string, a, b side) bool {
	meaning := func(s side) Files {
		f := Files{}
		maps.Copy(f, s.checkouts[dir])
		f["index"] = staged(f["index"])
		return f
	}
	return len(a.moved(dir, b.refs)) == 0 && maps.Equal(meaning(a), meaning(b))
}

// mergeCheckouts chooses a side for each worktree. Mine is chosen if only it has changed, and its branch stands.
func (m *merger) mergeCheckouts() {
	dirs := keys(m.mine.checkouts, m.theirs.checkouts)
	changed, wins := map[string]bool{}, map[string]bool{}
	for _, dir := range dirs {
		changed[dir] = !sameCheckout(dir, m.mine, m.base) && !sameCheckout(dir, m.mine, m.theirs)
		wins[dir] = changed[dir] && sameCheckout(dir, m.theirs, m.base)
	}
	for rejected := -1; rejected < len(m.diverged); { // a rejected ref can unseat another of my checkouts
		rejected = len(m.diverged)
		m.rejectObstructed()
		for _, dir := range dirs {
			if wins[dir] = wins[dir] && len(m.mine.moved(dir, m.refs)) == 0; !wins[dir] {
				for _, name := range m.theirs.moved(dir, m.refs) {
					m.reject(name)
				}
			}
		}
	}
	for _, dir := range dirs {
		if wins[dir] {
			m.files.replaceCheckout(dir, m.theirs.checkouts[dir], m.mine.checkouts[dir])
		} else if changed[dir] {
			m.saveCheckout(dir)
		}
		if m.files[dir+"HEAD"] != "" {
			m.mergeLog(dir+"logs/HEAD", wins[dir])
		} else {
			delete(m.files, dir+"logs/HEAD")
		}
	}
}

func (f Files) replaceCheckout(dir string, old, checkout Files) {
	for p := range old {
		delete(f, dir+p)
	}
	for p, data := range checkout {
		f[dir+p] = data
	}
}

// savedDir holds the files of a saved checkout, within the worktree that protects it.
const savedDir = "saved/"

// saveCheckout keeps my checkout in a locked worktree without files, so that "git gc" keeps what its index stages.
func (m *merger) saveCheckout(dir string) {
	checkout := m.mine.checkouts[dir]
	if checkout["HEAD"] == "" {
		m.record.checkouts = append(m.record.checkouts, saved{name: dir})
		return
	}
	name := fmt.Sprint(m.mark, ".", len(m.record.checkouts)+1)
	kept := "worktrees/" + name + "/"
	for p, data := range checkout {
		if m.files[kept+savedDir+p] = data; p == "index" || strings.HasPrefix(p, "sharedindex.") {
			m.files[kept+p] = data
		}
	}
	commit, via := m.mine.head(dir)
	if len(via) == 0 || m.refs[via[0]] == "" && !m.diverged[via[0]] {
		m.refs.set(m.refs.beside(detached, m.mark), commit)
	}
	m.files[kept+"HEAD"] = cmp.Or(commit, "ref: refs/heads/"+name) + "\n"
	m.files[kept+"commondir"], m.files[kept+"gitdir"] = "../..\n", "/nonexistent/"+name+"/.git\n"
	m.files[kept+"locked"] = "see unum conflicts\n"
	m.record.checkouts = append(m.record.checkouts, saved{dir, kept})
}

// detached begins the name of a branch that keeps the commit of a detached HEAD.
const detached = "refs/heads/detached"
