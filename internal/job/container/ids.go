package container

import (
	"cmp"

	"github.com/unum-os/unum/internal/auth/idmap"
	"github.com/unum-os/unum/internal/base/errs"
)

// The upper half of the ID space, which neither useradd, SSSD nor systemd assigns, is divided into slots. The owners
// of files in volumes depend on these numbers, so they must never change.
const (
	// firstSlot is the first ID of slot 0, which no user has.
	firstSlot = 1 << 31
	// slotSize is the number of IDs in a container.
	slotSize = 1 << 16
	// directSlots is the number of cluster UIDs that are their own slot. The UIDs from idmap.Fresh on follow them.
	directSlots = 22_000
)

// Spare is an ID that owns nothing. It stands for root in a user namespace whose processes never run as root.
const Spare = firstSlot

// Subordinate returns the IDs that stand for users and groups 1 to 65535 in a user's containers, on every node. The count
// is 0 if the cluster UID has none.
func Subordinate(uid uint32) (first, count uint32) {
	switch {
	case uid >= idmap.Fresh && uid < idmap.Fresh+idmap.MaxClaims:
		uid = uid - idmap.Fresh + directSlots
	case uid == 0 || uid >= directSlots:
		return 0, 0
	}
	return firstSlot + uid*slotSize + 1, slotSize - 1
}

// IsSubordinate reports whether an ID lies in a slot.
func IsSubordinate(id uint32) bool {
	return id >= firstSlot && (id-firstSlot)/slotSize < directSlots+idmap.MaxClaims
}

// CheckSubordinate refuses a user's IDs if an account has one of them. name returns the account of an ID, or "".
func CheckSubordinate(uid uint32, name func(idmap.Kind, uint32) string) error {
	first, count := Subordinate(uid)
	for id := first; id < first+count; id++ {
		if other := cmp.Or(name(idmap.User, id), name(idmap.Group, id)); other != "" {
			return errs.E(errs.Permission, "", "", "the user's containers would have the ID %d, which belongs to the account %q", id, other)
		}
	}
	return nil
}
