package lease

import (
	"slices"

	"github.com/unum-os/unum/internal/base/ids"
)

// trailSteps is how many changes a Trail remembers at least, and half of what it does at most.
const trailSteps = 1 << 14

// Trail remembers which names were changed last, by the versions of their directories. A session that had
// to give a directory up needs to hear of these names only, and goes on with the rest. The zero value is
// empty. Like Table it is rules only, and not safe for concurrent use.
type Trail struct {
	steps, before map[step][2]string
}

type step struct {
	dir     ids.Inode
	version uint64
}

// Note says that a change of a name, and perhaps of another, has given dir that version. A later version
// than the true one does no harm, if all changes up to it are noted. What was said first of a version stands.
func (t *Trail) Note(dir ids.Inode, version uint64, name, other string) {
	if _, noted := t.at(dir, version); noted {
		return
	}
	if len(t.steps) == trailSteps {
		clear(t.before)
		t.steps, t.before = t.before, t.steps
	}
	if t.steps == nil {
		t.steps = map[step][2]string{}
	}
	t.steps[step{dir, version}] = [2]string{name, other}
}

func (t *Trail) at(dir ids.Inode, version uint64) (names [2]string, noted bool) {
	if names, noted = t.steps[step{dir, version}]; !noted {
		names, noted = t.before[step{dir, version}]
	}
	return names, noted
}

// Between returns, in order, the names that were changed in dir after one version up to another. It
// reports false if any version between is not accounted for.
func (t *Trail) Between(dir ids.Inode, from, to uint64) (names []string, known bool) {
	for v := from + 1; v <= to; v++ {
		s, noted := t.at(dir, v)
		if !noted {
			return nil, false
		}
		if names = append(names, s[0]); s[1] != "" {
			names = append(names, s[1])
		}
	}
	slices.Sort(names)
	return slices.Compact(names), from <= to
}
