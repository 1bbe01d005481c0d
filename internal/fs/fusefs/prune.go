package fusefs

import (
	"encoding/binary"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
)

const notifyPrune = 9

// Prune asks the kernel to forget those of the inodes that no program uses, as it would under memory pressure.
// Before Linux 6.18 it fails with class NotSupported. No handler may call it.
func (m *Mount) Prune(inos []ids.Inode) error {
	b := make([]byte, outHeaderSize+16, outHeaderSize+16+8*len(inos))
	binary.NativeEndian.PutUint32(b[outHeaderSize:], uint32(len(inos)))
	for _, ino := range inos {
		b = binary.NativeEndian.AppendUint64(b, uint64(ino))
	}
	err := m.notify(notifyPrune, b)
	if err == unix.EINVAL {
		err = errs.NotSupported.Err()
	}
	return errs.Wrap(err, "prune inodes", m.cfg.Dir)
}
