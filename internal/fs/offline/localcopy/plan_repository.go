package localcopy

import (
	"cmp"
	"slices"
)

// stateCost bounds the estimated bytes of the commit that changes a repository's state, below meta.MaxBatch. More
// changes than that are sent in several commits.
const stateCost = 512 << 10

// phase orders the changes of a repository, so that its state never refers to a missing object.
type phase uint8

const (
	addBulk phase = iota
	changeState
	removeBulk
)

// item is a pending change: of the node n, or else of the name l.
type item struct {
	at    Tick
	l     Link
	n     *node
	in    repository
	phase phase
}

// order sorts changes as programs made them, except that those of a repository follow each other, at the time of the last.
func (p *planner) order(items []item) {
	last := map[repository]Tick{}
	for i := range items {
		it := &items[i]
		in, path := p.repos.locate(it.l)
		switch it.in, last[in] = in, max(last[in], it.at); {
		case in.top == nil:
		case !in.layout.Bulk(path):
			it.phase = changeState
		case p.tree.at(it.l) == nil:
			it.phase = removeBulk
		}
	}
	delete(last, repository{})
	slices.SortStableFunc(items, func(a, b item) int {
		return cmp.Or(cmp.Compare(max(last[a.in], a.at), max(last[b.in], b.at)), cmp.Compare(a.phase, b.phase), cmp.Compare(a.at, b.at))
	})
}

// bundle joins the units that change one repository's state, and makes them conditional on what the rebase has seen. It
// leaves out the repositories that the rebase has not judged.
func (v verdicts) bundle(units []*unit) (out []*unit) {
	var open *unit
	var total int
	guarded := map[repository]bool{}
	for _, u := range units {
		if !v.allow(u.in) {
			continue
		}
		if u.phase != addBulk && !guarded[u.in] {
			u.surveyed, guarded[u.in] = v[u.in.top], true
		}
		cost, _ := u.size()
		if total += cost; open != nil && open.in == u.in && u.phase == changeState && total <= stateCost {
			open.absorb(u)
			continue
		}
		if out, open, total = append(out, u), nil, cost; u.phase == changeState && u.in.top.Remote != 0 {
			open = u
		}
	}
	return out
}

func (u *unit) absorb(next *unit) {
	for i, up := range next.uploads {
		u.uploads[len(u.ops)+i] = up
	}
	u.guards, u.ops, u.effects = append(u.guards, next.guards...), append(u.ops, next.ops...), append(u.effects, next.effects...)
	u.destroys = u.destroys || next.destroys
}

// stop holds back the remaining changes of a unit's repository, because the unit was not sent.
func (p *push) stop(u *unit) {
	if u.in.top != nil {
		p.stopped[u.in] = true
	}
}
