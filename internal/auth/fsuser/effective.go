package fsuser

import (
	"cmp"
	"runtime"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/auth/idmap"
)

// Effectively is As, but also changes the thread's effective IDs, which connect(2) and listen(2) record for the
// peer of a Unix socket.
func Effectively(who idmap.IDs, f func() error) error {
	groups, err := unix.Getgroups()
	if err != nil {
		return err
	}
	was := idmap.IDs{UID: uint32(unix.Geteuid()), GID: uint32(unix.Getegid())}
	for _, g := range groups {
		was.Groups = append(was.Groups, uint32(g))
	}
	runtime.LockOSThread()
	defer func() {
		if cmp.Or(setEffective(unix.SYS_SETRESUID, was.UID), setEffective(unix.SYS_SETRESGID, was.GID), take(was)) == nil {
			runtime.UnlockOSThread()
		}
	}()
	if err := take(who); err != nil { // it also refuses the ID -1, which the next calls would ignore
		return err
	}
	// The kernel clears the effective capabilities when the effective UID leaves 0, and restores them when it returns.
	if err := cmp.Or(setEffective(unix.SYS_SETRESGID, who.GID), setEffective(unix.SYS_SETRESUID, who.UID)); err != nil {
		return err
	}
	return f()
}

// setEffective changes only this thread, unlike the functions of package unix.
func setEffective(call uintptr, id uint32) error {
	const unchanged = ^uintptr(0)
	if _, _, en := unix.RawSyscall(call, unchanged, uintptr(id), unchanged); en != 0 {
		return en
	}
	return nil
}
