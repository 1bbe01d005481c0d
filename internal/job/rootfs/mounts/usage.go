package mounts

import (
	"crypto/sha256"
	"encoding/binary"
	"path"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/sys/beneath"
	"github.com/unum-os/unum/internal/sys/signals"
)

// usageName is an empty file beside a volume's markers.
const usageName = "lock"

// nodeBits is the width of the node in a lock's offset. A hash of a path precedes it.
const nodeBits = 24

// usage is the open file whose read locks show on which nodes replicas have mounted which parts of a volume. The
// locks end when a replica exits or is fenced. An flock on the same file makes the starts take turns.
type usage int

// beginStart waits for other starts. The file stays open until the process exits.
func (s *Set) beginStart(dir beneath.File) (usage, error) {
	lock, err := dir.Open(usageName, unix.O_RDONLY|unix.O_CREAT, 0o600)
	fd := int(lock)
	if err == nil {
		s.locks = append(s.locks, fd)
		err = signals.Retry(func() error { return unix.Flock(fd, unix.LOCK_EX) })
	}
	return usage(fd), beneath.PathError("lock", dir.Path, err)
}

func (u usage) endStart() error {
	return signals.Retry(func() error { return unix.Flock(int(u), unix.LOCK_UN) })
}

// regions returns the offsets for part under one label, and for part and its parents under another.
func regions(part, label, parentLabel string) []int64 {
	offset := func(key string) int64 {
		sum := sha256.Sum256([]byte(key))
		return int64(binary.BigEndian.Uint64(sum[:]) >> (nodeBits + 2) << nodeBits)
	}
	list := []int64{offset(label + part), offset(parentLabel + "/")}
	for ; part != "/"; part = path.Dir(part) {
		list = append(list, offset(parentLabel+part))
	}
	return list
}

func (u usage) fcntl(command int, lock *unix.Flock_t) error {
	return signals.Retry(func() error { return unix.FcntlFlock(uintptr(u), command, lock) })
}

// add announces a mount of part.
func (u usage) add(part string, node ids.Node) error {
	for _, start := range regions(part, "at", "within") {
		if err := u.fcntl(unix.F_OFD_SETLK, &unix.Flock_t{Type: unix.F_RDLCK, Start: start + int64(node), Len: 1}); err != nil {
			return err
		}
	}
	return nil
}

// elsewhere reports whether another node has a mount within part, or at one of its parents.
func (u usage) elsewhere(part string, node ids.Node) (bool, error) {
	own := int64(node)
	for _, start := range regions(part, "within", "at") {
		for _, lock := range []unix.Flock_t{{Start: start, Len: own}, {Start: start + own + 1, Len: 1<<nodeBits - own - 1}} {
			if lock.Type = unix.F_WRLCK; lock.Len == 0 {
				continue
			}
			if err := u.fcntl(unix.F_OFD_GETLK, &lock); err != nil || lock.Type != unix.F_UNLCK {
				return err == nil, err
			}
		}
	}
	return false, nil
}
