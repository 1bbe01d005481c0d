package exportfs

import (
	"errors"
	"maps"
	"runtime"
	"slices"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/volume"
)

// Who is a user, by the numbers of one machine.
type Who struct {
	UID    uint32   `cbor:"1,keyasint"`
	GID    uint32   `cbor:"2,keyasint"`
	Groups []uint32 `cbor:"3,keyasint,omitempty"`
}

// as calls f with a user's rights to files and no others; nil is the daemon itself.
func (w *Who) as(f func() error) error {
	if w == nil {
		return f()
	}
	runtime.LockOSThread()
	var was Who
	head := unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}
	var caps [2]unix.CapUserData
	groups, err := unix.Getgroups()
	if err = errors.Join(err, unix.Capget(&head, &caps[0])); err != nil {
		runtime.UnlockOSThread()
		return err
	}
	was.UID, was.GID = uint32(unix.Geteuid()), uint32(unix.Getegid())
	for _, g := range groups {
		was.Groups = append(was.Groups, uint32(g))
	}
	defer func() {
		if unix.Capset(&head, &caps[0]) == nil && was.take() == nil { // else the thread ends with its goroutine
			runtime.UnlockOSThread()
		}
	}()
	if err := w.take(); err != nil {
		return err
	}
	if none := caps; w.UID != 0 { // the kernel has taken only some: not those over quotas and attributes
		none[0].Effective, none[1].Effective = 0, 0
		if err := unix.Capset(&head, &none[0]); err != nil {
			return err
		}
	}
	return f()
}

// take has this thread use files as the user.
func (w *Who) take() error {
	if _, _, en := unix.RawSyscall(unix.SYS_SETGROUPS, uintptr(len(w.Groups)), uintptr(unsafe.Pointer(unsafe.SliceData(w.Groups))), 0); en != 0 {
		return en
	}
	unix.Setfsgid(int(w.GID))
	unix.Setfsuid(int(w.UID))
	// These two tell of no failure.
	gid, _ := unix.SetfsgidRetGid(-1)
	uid, _ := unix.SetfsuidRetUid(-1)
	if uint32(uid) != w.UID || uint32(gid) != w.GID {
		return unix.EPERM
	}
	return nil
}

// Person is one user as the node that has the files knows her, and as this one does.
type Person struct {
	There, Here Who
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

func (o *owners) show(a *volume.Attr) { a.Uid, a.Gid = o.users.toHere(a.Uid), o.groups.toHere(a.Gid) }
