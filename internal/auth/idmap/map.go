package idmap

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/unum-os/unum/internal/base/ids"
)

// IDs are the numbers by which a process has rights.
type IDs struct {
	UID    uint32   `cbor:"1,keyasint,omitempty"`
	GID    uint32   `cbor:"2,keyasint,omitempty"`
	Groups []uint32 `cbor:"3,keyasint,omitempty"`
}

// Root reports whether they are all 0, which means the same everywhere.
func (x IDs) Root() bool {
	return x.UID == 0 && x.GID == 0 && !slices.ContainsFunc(x.Groups, func(g uint32) bool { return g != 0 })
}

// Set is some numbers, by Kind.
type Set [2]map[uint32]bool

func (s *Set) add(k Kind, n uint32) {
	if s[k] == nil {
		s[k] = map[uint32]bool{}
	}
	s[k][n] = true
}

// Empty reports whether there are none.
func (s Set) Empty() bool { return len(s[User])+len(s[Group]) == 0 }

// Has reports whether any of x is among them.
func (s Set) Has(x IDs) bool {
	return s[User][x.UID] || s[Group][x.GID] || slices.ContainsFunc(x.Groups, func(g uint32) bool { return s[Group][g] })
}

// Way translates in one direction, by Kind. A number that it does not have stays.
type Way [2]map[uint32]uint32

// Empty reports whether all numbers stay.
func (w Way) Empty() bool { return len(w[User])+len(w[Group]) == 0 }

// Of translates a number.
func (w Way) Of(k Kind, n uint32) uint32 {
	if to, ok := w[k][n]; ok {
		return to
	}
	return n
}

// IDs translates all of x.
func (w Way) IDs(x IDs) IDs {
	out := IDs{w.Of(User, x.UID), w.Of(Group, x.GID), slices.Clone(x.Groups)}
	for i, g := range x.Groups {
		out.Groups[i] = w.Of(Group, g)
	}
	return out
}

func (w *Way) set(k Kind, from, to uint32) {
	if from == to {
		return
	}
	if w[k] == nil {
		w[k] = map[uint32]uint32{}
	}
	w[k][from] = to
}

// Map translates between one node's numbers and the tree's. The zero Map changes none.
type Map struct {
	ToTree, ToLocal Way
	Version         uint64 // of the table, for who keeps that

	names [2]map[uint32]string // by tree number
}

// Map returns the translation for a node with those accounts, which have been entered.
func (t Table) Map(as Accounts) (m Map) {
	for _, k := range Kinds {
		b := open(t[k])
		numbers, names := index(as[k])
		m.names[k] = make(map[uint32]string, len(b.claims))
		for i, c := range b.claims {
			at := b.own[c.Name]
			own, local := b.claims[at].Number, numbers[c.Name]
			switch {
			case local != 0:
			case names[own] == "":
				local = own
			default:
				local = Fresh + uint32(at) // no claim has this number: that at this place has another
			}
			m.names[k][c.Number] = c.Name
			m.ToLocal.set(k, c.Number, local)
			m.ToTree.set(k, local, own)
			if c.Number != local && names[c.Number] == "" && claimable(c.Number) { // here that number is not she
				m.ToTree.set(k, c.Number, nameless+uint32(i))
				m.ToLocal.set(k, nameless+uint32(i), c.Number)
			}
		}
	}
	return m
}

// Name returns whose a tree number is; "" if nobody's.
func (m Map) Name(k Kind, tree uint32) string { return m.names[k][tree] }

// Is reports whether a local number stands for whom a tree number does.
func (m Map) Is(k Kind, local, tree uint32) bool {
	return m.ToLocal.Of(k, tree) == local || m.ToTree.Of(k, local) == tree
}

// Others returns the other tree numbers of the person who has this one.
func (m Map) Others(k Kind, tree uint32) (out []uint32) {
	local := m.ToLocal.Of(k, tree)
	if local != tree && m.ToLocal.Of(k, local) == local {
		out = append(out, local)
	}
	for t, l := range m.ToLocal[k] {
		if l == local && t != tree {
			out = append(out, t)
		}
	}
	slices.Sort(out)
	return out
}

// From returns the way from the numbers of another node, which has that translation, to this one's.
func (m Map) From(other Map) (w Way) {
	for _, k := range Kinds {
		for there, tree := range other.ToTree[k] {
			w.set(k, there, m.ToLocal.Of(k, tree))
		}
		for tree, here := range m.ToLocal[k] {
			if there := other.ToLocal.Of(k, tree); other.ToTree.Of(k, there) == tree {
				w.set(k, there, here)
			}
		}
	}
	return w
}

// Lost returns the local numbers under which m shows something that next shows under another.
func (m Map) Lost(next Map) (s Set) {
	for _, k := range Kinds {
		for _, w := range []Way{m.ToLocal, next.ToLocal} {
			for tree := range w[k] {
				if was := m.ToLocal.Of(k, tree); was != next.ToLocal.Of(k, tree) {
					s.add(k, was)
				}
			}
		}
	}
	return s
}

// Differences says for each node where its accounts differ from those of an older one, a phrase each:
// users before groups, and the higher numbers, which are people's and not the system's, first.
func Differences(nodes []ids.Node, of map[ids.Node]Accounts) map[ids.Node][]string {
	type seen struct {
		Account
		on ids.Node
	}
	out := map[ids.Node][]string{}
	for _, k := range Kinds {
		numbers, names := map[uint32]seen{}, map[string]seen{}
		for _, n := range slices.Sorted(slices.Values(nodes)) {
			for _, a := range slices.SortedFunc(slices.Values(of[n][k]), func(a, b Account) int { return cmp.Compare(b.Number, a.Number) }) {
				if a.Gone {
					continue
				}
				other, taken := numbers[a.Number]
				same, known := names[a.Name]
				switch {
				case taken && other.Name != a.Name:
					out[n] = append(out[n], fmt.Sprintf("%v %d is %s (on %v: %s)", k, a.Number, a.Name, other.on, other.Name))
				case known && same.Number != a.Number:
					out[n] = append(out[n], fmt.Sprintf("%v %s is %d (on %v: %d)", k, a.Name, a.Number, same.on, same.Number))
				}
				if !taken {
					numbers[a.Number] = seen{a, n}
				}
				if !known {
					names[a.Name] = seen{a, n}
				}
			}
		}
	}
	return out
}
