package hostfs

import (
	"maps"
	"slices"

	"github.com/unum-os/unum/internal/auth/fsuser"
	"github.com/unum-os/unum/internal/auth/idmap"
	"github.com/unum-os/unum/internal/fs/meta"
)

// as calls f with a user's rights to files; nil is the daemon itself.
func as(who *idmap.IDs, f func() error) error {
	if who == nil {
		return f()
	}
	return fsuser.As(*who, f)
}

// Person is one user as the node that has the files knows her, and as this one does.
type Person struct {
	There, Here idmap.IDs
	// Users and Groups have the numbers here of all others who have other ones there.
	Users, Groups map[uint32]uint32
}

// renumbering exchanges numbers, so that none stands for two.
type renumbering struct{ here, there map[uint32]uint32 }

// pair makes a number there another one here. Who has that one there gets the number that is free then.
func (r *renumbering) pair(there, here uint32) {
	if r.here == nil {
		r.here, r.there = map[uint32]uint32{}, map[uint32]uint32{}
	}
	other, free := r.toThere(here), r.toHere(there)
	r.here[other], r.there[free] = free, other
	r.here[there], r.there[here] = here, there
}

func (r *renumbering) toHere(n uint32) uint32  { return lookUp(r.here, n) }
func (r *renumbering) toThere(n uint32) uint32 { return lookUp(r.there, n) }

func lookUp(m map[uint32]uint32, n uint32) uint32 {
	if to, ok := m[n]; ok {
		return to
	}
	return n
}

// owners shows a person's files as hers to this node's kernel, which judges too.
type owners struct{ users, groups renumbering }

func (p *Person) owners() (o owners) {
	for _, there := range slices.Sorted(maps.Keys(p.Users)) {
		o.users.pair(there, p.Users[there])
	}
	for _, there := range slices.Sorted(maps.Keys(p.Groups)) {
		o.groups.pair(there, p.Groups[there])
	}
	o.users.pair(p.There.UID, p.Here.UID)
	o.groups.pair(p.There.GID, p.Here.GID)
	return o
}

func (o *owners) show(a *meta.Attr) { a.Uid, a.Gid = o.users.toHere(a.Uid), o.groups.toHere(a.Gid) }
