package fusefs

import (
	"os"
	"runtime"
	"unsafe"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
)

// OpenBacking registers a local file for vfs.Opened.Backing. The number belongs to the connection, so it
// outlives f and this process. It fails before Linux 6.9, without Config.Passthrough, and for a file on an overlay.
func (m *Mount) OpenBacking(f *os.File) (int32, error) {
	const backingOpen = 0x4010e501 // FUSE_DEV_IOC_BACKING_OPEN
	defer runtime.KeepAlive(f)
	id, err := m.ioctl(backingOpen, unsafe.Pointer(&fuse.BackingMap{Fd: int32(f.Fd())}))
	return id, errs.Wrap(err, "register for passthrough", f.Name())
}

// CloseBacking ends a registration. Open handles keep their file.
func (m *Mount) CloseBacking(id int32) error {
	const backingClose = 0x4004e502 // FUSE_DEV_IOC_BACKING_CLOSE
	_, err := m.ioctl(backingClose, unsafe.Pointer(&id))
	return errs.Wrap(err, "end passthrough", m.cfg.Dir)
}

func (m *Mount) ioctl(request uintptr, arg unsafe.Pointer) (int32, error) {
	if !m.notifying.enter() {
		return 0, unix.ENOTCONN
	}
	defer m.notifying.leave()
	r, _, errno := unix.Syscall(unix.SYS_IOCTL, uintptr(m.fd), request, uintptr(arg))
	if errno != 0 {
		return 0, errno
	}
	return int32(r), nil
}

// Device returns the mount's minor device number. It is valid while requests are served.
func (m *Mount) Device() uint32 { return m.minor }
