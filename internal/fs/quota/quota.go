// Package quota holds the rules for the limits of a volume and of the users who own files in it.
//
// A volume's limit refuses with class NoSpace, like a small file system, and a user's with class Quota.
package quota

import (
	"cmp"
	"math"
	"slices"

	"github.com/unum-os/unum/internal/base/errs"
)

const (
	// Unlimited exempts a user from a default limit.
	Unlimited = math.MaxUint64
	// MaxExceptions bounds the users of one volume who have limits of their own, so that its settings fit their record.
	MaxExceptions = 800

	// bytesPerFile is how many bytes of a quota allow one file where no file quota is set. Empty files take about as much
	// metadata, and would otherwise have no bound.
	bytesPerFile = 512
	// leastFiles is how many files the smallest quota allows.
	leastFiles = 4096
)

// Amount is a usage or a limit. Files counts inodes of every type, except the volume's root. In a limit, 0 means none.
type Amount struct {
	Bytes uint64 `cbor:"1,keyasint,omitempty" json:"bytes,omitempty"`
	Files uint64 `cbor:"2,keyasint,omitempty" json:"files,omitempty"`
}

// Plus returns the sum, which stops at Unlimited.
func (a Amount) Plus(b Amount) Amount {
	return Amount{a.Bytes + min(b.Bytes, Unlimited-a.Bytes), a.Files + min(b.Files, Unlimited-a.Files)}
}

// Minus returns the difference, which stops at 0.
func (a Amount) Minus(b Amount) Amount {
	return Amount{a.Bytes - min(a.Bytes, b.Bytes), a.Files - min(a.Files, b.Files)}
}

// Min returns the smaller of each part.
func (a Amount) Min(b Amount) Amount { return Amount{min(a.Bytes, b.Bytes), min(a.Files, b.Files)} }

// IsZero reports whether both parts are 0.
func (a Amount) IsZero() bool { return a == Amount{} }

// Raised returns a limit whose parts, where they are set, are higher by so much.
func (a Amount) Raised(by Amount) Amount {
	return a.Plus(Amount{by.Bytes * min(a.Bytes, 1), by.Files * min(a.Files, 1)})
}

// Exception gives one user other limits than the default. A part that is 0 keeps the default.
type Exception struct {
	UID   uint32 `cbor:"1,keyasint" json:"uid"` // in the cluster
	Bytes uint64 `cbor:"2,keyasint,omitempty" json:"bytes,omitempty"`
	Files uint64 `cbor:"3,keyasint,omitempty" json:"files,omitempty"`
}

// Limits are all limits of a volume.
type Limits struct {
	Volume Amount      `cbor:"1,keyasint,omitempty"`
	User   Amount      `cbor:"2,keyasint,omitempty"` // the default for each owner but root
	Users  []Exception `cbor:"3,keyasint,omitempty"` // sorted by UID
}

// PerUser reports whether any user may have a limit.
func (l Limits) PerUser() bool { return !l.User.IsZero() || len(l.Users) > 0 }

// None reports whether nothing is limited.
func (l Limits) None() bool { return l.Volume.IsZero() && !l.PerUser() }

func find(list []Exception, uid uint32) (int, bool) {
	return slices.BinarySearchFunc(list, uid, func(e Exception, uid uint32) int { return cmp.Compare(e.UID, uid) })
}

// Exception returns a user's own limits, which are 0 if there are none.
func (l Limits) Exception(uid uint32) Exception {
	if i, ok := find(l.Users, uid); ok {
		return l.Users[i]
	}
	return Exception{UID: uid}
}

// Of returns the limit that applies to an owner.
func (l Limits) Of(uid uint32) (limit Amount) {
	if uid != 0 {
		limit = l.User
	}
	choose := func(own, otherwise uint64) uint64 {
		if own == Unlimited {
			return 0
		}
		return cmp.Or(own, otherwise)
	}
	e := l.Exception(uid)
	return Amount{choose(e.Bytes, limit.Bytes), choose(e.Files, limit.Files)}
}

// With returns a copy of a sorted list in which e replaces its user's entry. An e without limits removes that entry.
func With(list []Exception, e Exception) []Exception {
	list = slices.Clone(list)
	i, ok := find(list, e.UID)
	if ok {
		list = slices.Delete(list, i, i+1)
	}
	if e.Bytes != 0 || e.Files != 0 {
		list = slices.Insert(list, i, e)
	}
	if len(list) == 0 {
		return nil
	}
	return list
}

// Account is what a limit applies to: a volume, or one owner in it.
type Account struct {
	User bool
	UID  uint32
}

// Owner returns a user's account. The zero Account is the volume's.
func Owner(uid uint32) Account { return Account{true, uid} }

// For returns the limit that is enforced on an account. A quota without a file quota implies one.
func (l Limits) For(a Account) Amount {
	limit := l.Volume
	if a.User {
		limit = l.Of(a.UID)
	}
	if limit.Bytes != 0 && limit.Files == 0 {
		limit.Files = max(limit.Bytes/bytesPerFile, leastFiles)
	}
	return limit
}

// Check refuses growth beyond a limit. It allows whatever does not grow, even above the limit.
func (a Account) Check(limit, used, more Amount) error {
	total, what := used.Plus(more), ""
	switch {
	case limit.Bytes != 0 && more.Bytes > 0 && total.Bytes > limit.Bytes:
		what = "quota"
	case limit.Files != 0 && more.Files > 0 && total.Files > limit.Files:
		what = "file quota"
	default:
		return nil
	}
	if a.User {
		return errs.E(errs.Quota, "write", "", "the owner's %s in the volume is used up", what)
	}
	return errs.E(errs.NoSpace, "write", "", "the volume's %s is used up", what)
}
