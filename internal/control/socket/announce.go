package socket

import (
	"io"
	"os"
	"syscall"
)

const announceSuffix = ".waiting"

// Announce tells the callers of a socket why its daemon does not listen yet, until withdraw is called or the process ends.
// If that fails, they only get a less helpful message.
func Announce(path, why string) (withdraw func()) {
	f, err := os.Create(path + announceSuffix)
	if err != nil {
		return func() {}
	}
	_, _ = f.WriteString(why)
	_ = syscall.FcntlFlock(f.Fd(), syscall.F_SETLK, &syscall.Flock_t{Type: syscall.F_WRLCK})
	return func() {
		os.Remove(f.Name())
		f.Close()
	}
}

// announced returns what a living daemon has announced, or "".
func announced(path string) string {
	f, err := os.Open(path + announceSuffix)
	if err != nil {
		return ""
	}
	defer f.Close()
	lock := syscall.Flock_t{Type: syscall.F_RDLCK}
	if syscall.FcntlFlock(f.Fd(), syscall.F_GETLK, &lock) != nil || lock.Type == syscall.F_UNLCK {
		return ""
	}
	why, _ := io.ReadAll(f)
	return string(why)
}
