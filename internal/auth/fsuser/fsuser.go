// Package fsuser lets a root process access files with a user's credentials, on one thread and for one call.
//
// If a thread cannot restore its own credentials, it exits with its goroutine.
package fsuser

import (
	"errors"
	"runtime"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/auth/idmap"
)

// As calls f with a user's rights to files and no others. What f does in other goroutines has the process's.
func As(who idmap.IDs, f func() error) error {
	runtime.LockOSThread()
	head := unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}
	var caps [2]unix.CapUserData
	groups, err := unix.Getgroups()
	if err = errors.Join(err, unix.Capget(&head, &caps[0])); err != nil {
		runtime.UnlockOSThread()
		return err
	}
	was := idmap.IDs{UID: uint32(unix.Geteuid()), GID: uint32(unix.Getegid())}
	for _, g := range groups {
		was.Groups = append(was.Groups, uint32(g))
	}
	defer func() {
		if unix.Capset(&head, &caps[0]) == nil && take(was) == nil {
			runtime.UnlockOSThread()
		}
	}()
	if err := take(who); err != nil {
		return err
	}
	if none := caps; who.UID != 0 { // the kernel has taken only some: not those over quotas and attributes
		none[0].Effective, none[1].Effective = 0, 0
		if err := unix.Capset(&head, &none[0]); err != nil {
			return err
		}
	}
	return f()
}

// take has this thread use files as the user.
func take(who idmap.IDs) error {
	if _, _, en := unix.RawSyscall(unix.SYS_SETGROUPS, uintptr(len(who.Groups)), uintptr(unsafe.Pointer(unsafe.SliceData(who.Groups))), 0); en != 0 {
		return en
	}
	unix.Setfsgid(int(who.GID))
	unix.Setfsuid(int(who.UID))
	// These two tell of no failure.
	gid, _ := unix.SetfsgidRetGid(-1)
	uid, _ := unix.SetfsuidRetUid(-1)
	if uint32(uid) != who.UID || uint32(gid) != who.GID {
		return unix.EPERM
	}
	return nil
}
