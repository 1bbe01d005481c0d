package meta

import (
	"slices"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/kv"
)

// A network server that moves between nodes holds its clients' locks in a domain, so that they do not end
// with a node's session. The domain's successive servers have increasing numbers. The root volume assigns
// them, and every volume refuses a number below the highest that it has seen.

// domainRules are the first Rules that have domains.
const domainRules = 2

// Domain is a volume's record of a lock domain. It is never deleted, because it fences earlier servers.
type Domain struct {
	ID      uint64       `cbor:"1,keyasint"`
	Server  uint64       `cbor:"2,keyasint"`           // lower numbers are refused
	Renewed uint64       `cbor:"3,keyasint"`           // the log index of the server's last request
	Volumes []ids.Volume `cbor:"4,keyasint,omitempty"` // in the root volume: where the domain may hold locks
}

// DomainStep says what a DomainChange does.
type DomainStep uint8

// The steps. The numbers are on disk.
const (
	DomainBegin    DomainStep = 1 // assign the next server number, which is at least Server
	DomainRenew    DomainStep = 2 // Server is alive
	DomainList     DomainStep = 3 // DomainRenew, and replace Volumes
	DomainEndGrace DomainStep = 4 // DomainRenew, and release the locks of earlier servers
	DomainExpire   DomainStep = 5 // release all locks and fence the server, unless Renewed has changed
)

// DomainChange is a command that concerns a domain. A server that has been fenced gets class Permission.
type DomainChange struct {
	Step    DomainStep   `cbor:"1,keyasint"`
	ID      uint64       `cbor:"2,keyasint"`
	Server  uint64       `cbor:"3,keyasint,omitempty"`
	Renewed uint64       `cbor:"4,keyasint,omitempty"`
	Volumes []ids.Volume `cbor:"5,keyasint,omitempty"`
	// Ino, if set, limits DomainEndGrace and DomainExpire to the locks of Owner on that file.
	Ino   ids.Inode `cbor:"6,keyasint,omitempty"`
	Owner uint64    `cbor:"7,keyasint,omitempty"`
}

func (s *store) domain(id uint64) Domain {
	d := Domain{ID: id}
	s.Load(s.Key(tagDomain, id), &d)
	return d
}

// admit refuses a server that has been fenced.
func (d Domain) admit(server uint64) refusal {
	switch {
	case d.ID == 0 || server == 0:
		return no(errs.Invalid, "server %d of lock domain %d", server, d.ID)
	case server < d.Server:
		return no(errs.Permission, "another server has taken over the locks, or they have expired")
	}
	return done
}

// renewDomain saves d with a server that is alive.
func (t *txn) renewDomain(d Domain, server uint64) Domain {
	d.Server, d.Renewed = server, t.index
	t.save(t.Key(tagDomain, d.ID), d)
	return d
}

// changeDomain applies Command.Domain.
func (t *txn) changeDomain(c *DomainChange) *Results {
	d, server := t.domain(c.ID), c.Server
	switch c.Step {
	case DomainBegin:
		server = max(server, d.Server+1)
	case DomainExpire:
		if d.Renewed != c.Renewed || d.Renewed == 0 {
			return &Results{}
		}
		server = d.Server + 1
	case DomainList:
		d.Volumes = c.Volumes
	case DomainRenew, DomainEndGrace:
	default:
		return refused(errs.Invalid, "step %d of a lock domain is not known", c.Step)
	}
	if r := d.admit(server); r.refused() {
		return refused(r.class, "%s", r.why)
	}
	if c.Step == DomainEndGrace || c.Step == DomainExpire {
		t.dropEarlier(c, server)
	}
	if c.Step == DomainExpire && c.Ino != 0 { // the other locks are as overdue as before
		d.Server = server
		t.save(t.Key(tagDomain, d.ID), d)
	} else {
		d = t.renewDomain(d, server)
	}
	return &Results{Domain: &d}
}

// dropEarlier releases the locks that a domain's servers before server have left.
func (t *txn) dropEarlier(c *DomainChange, server uint64) {
	earlier := func(l Lock) bool { return l.Domain == c.ID && l.Server < server && (c.Ino == 0 || l.Owner == c.Owner) }
	inodes := []ids.Inode{c.Ino}
	if c.Ino == 0 {
		inodes = t.inodesOf(tagRetained, c.ID)
	}
	for _, ino := range inodes {
		if locks := t.locks(ino); slices.ContainsFunc(locks, earlier) {
			t.saveLocks(ino, slices.DeleteFunc(locks, earlier))
		}
	}
}

// checkDomainLock refuses a lock of a fenced server, and the reclaim of a range that has been free.
func (t *txn) checkDomainLock(kind OpKind, locks []Lock, want *Lock) refusal {
	if want.Kind != LockPosix || kind == OpReclaim && want.Type == unix.F_UNLCK {
		return no(errs.Invalid, "lock of kind %d and type %d in a domain", want.Kind, want.Type)
	}
	if r := t.domain(want.Domain).admit(want.Server); r.refused() {
		return r
	}
	if kind == OpReclaim && !holds(locks, want) {
		return no(errs.NotFound, "the owner does not hold that lock")
	}
	return done
}

// holds reports whether the locks of want's owner, which are sorted, together give all that want would.
func holds(locks []Lock, want *Lock) bool {
	rest := *want
	for i := range locks {
		l := &locks[i]
		if !sameOwner(l, want) || l.Start > rest.Start || l.End < rest.Start {
			continue
		}
		if l.Type != want.Type && l.Type != unix.F_WRLCK {
			return false
		}
		if l.End >= rest.End {
			return true
		}
		rest.Start = l.End + 1
	}
	return false
}

// LockingDomains returns the domains that hold locks in the volume.
func (v View) LockingDomains() (out []Domain, err error) {
	defer kv.Catch(&err)
	lo := v.s.Key(tagDomain)
	v.s.Scan(lo, kv.After(lo), func(k, val []byte) bool {
		var d Domain
		v.s.Decode(k, val, &d)
		held := v.s.Key(tagRetained, d.ID)
		v.s.Scan(held, kv.After(held), func(_, _ []byte) bool {
			out = append(out, d)
			return false
		})
		return true
	})
	return out, nil
}
