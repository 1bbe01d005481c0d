package state

import (
	"slices"

	"github.com/unum-os/unum/internal/base/ids"
)

const (
	// SmallPageRules is the rule version from which pages of PIDs may be small.
	SmallPageRules = 2
	// PageParts is how many small pages, of 4,096 PIDs, make a page.
	PageParts = 8
	// MaxSmallPages is how many small pages there are. The first PageParts are the machines' own.
	MaxSmallPages = MaxPages * PageParts
)

// grantNumbers sees to it that who asks owns as many pages as it wants, as long as there
// are any, and returns all that it owns. The highest go first: a node whose kernel knows
// no high numbers may need the others.
func (t *txn) grantNumbers(c *GrantNumbers) []uint32 {
	var owners []ids.Node
	t.Load(t.Key(tagNumbers), &owners)
	if c.Small && t.count.Rules >= SmallPageRules {
		return t.grantSmallPages(c, owners)
	}
	if len(owners) == MaxSmallPages { // the node has yet to learn of the rules
		return nil
	}
	owners = append(owners, make([]ids.Node, MaxPages)...)[:MaxPages]
	me, own := t.rights.who.Node, []uint32(nil)
	for page, n := range owners {
		if n == me {
			own = append(own, uint32(page))
		}
	}
	more := false
	for page := min(c.Below, MaxPages); page > 1 && len(own) < int(c.Pages); page-- {
		if n := owners[page-1]; n == 0 || n != me && !t.belongs(n) {
			owners[page-1], more = me, true
			own = append(own, page-1)
		}
	}
	if more {
		t.save(t.Key(tagNumbers), owners)
	}
	return own
}

// grantSmallPages is grantNumbers for small pages. The first call splits all pages, which keep their owners. A node
// gets no second page that another would need as its first.
func (t *txn) grantSmallPages(c *GrantNumbers, stored []ids.Node) (own []uint32) {
	owners := slices.Clone(stored)
	if len(stored) != MaxSmallPages {
		owners = make([]ids.Node, MaxSmallPages)
		for page := range min(len(stored)*PageParts, MaxSmallPages) {
			owners[page] = stored[page/PageParts]
		}
	}
	me := t.rights.who.Node
	for _, page := range c.Return {
		if page < MaxSmallPages && owners[page] == me {
			owners[page] = 0
		}
	}
	belongs, without := map[ids.Node]bool{}, map[ids.Node]bool{}
	for _, m := range t.members() {
		if belongs[m.ID] = m.State.Belongs(); belongs[m.ID] && m.Role == RoleStore && m.ID != me {
			without[m.ID] = true
		}
	}
	free := 0
	for page := uint32(PageParts); page < MaxSmallPages; page++ {
		if delete(without, owners[page]); owners[page] == me {
			own = append(own, page)
		} else if !belongs[owners[page]] {
			free++
		}
	}
	for page := min(c.Below, MaxSmallPages); page > PageParts && len(own) < int(c.Pages) && (own == nil || free > len(without)); page-- {
		if n := owners[page-1]; n != me && !belongs[n] {
			owners[page-1], own, free = me, append(own, page-1), free-1
		}
	}
	if !slices.Equal(owners, stored) {
		t.save(t.Key(tagNumbers), owners)
	}
	slices.Sort(own)
	return own
}

// belongs reports whether a node does still.
func (t *txn) belongs(n ids.Node) bool {
	m := t.member(n)
	return m != nil && m.State.Belongs()
}
