package vm

import (
	"bytes"
	"context"
	"encoding/binary"
	"fmt"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
)

// The formats of disks.
const (
	Raw   = "raw"
	Qcow2 = "qcow2"
)

// HeaderSize is how many bytes of a disk DetectFormat needs: one sector.
const HeaderSize = 512

// foreignFormats would otherwise pass for raw disks that do not boot.
var foreignFormats = []struct {
	name   string
	offset int
	magic  string
}{
	{"VMDK", 0, "KDMV"}, {"VMDK", 0, "# Disk DescriptorFile"}, {"VHDX", 0, "vhdxfile"}, {"VHD", 0, "conectix"}, {"VDI", 64, "\x7f\x10\xda\xbe"},
	{"gzip", 0, "\x1f\x8b\x08"}, {"xz", 0, "\xfd7zXZ\x00"}, {"zstd", 0, "\x28\xb5\x2f\xfd"}, {"zip", 0, "PK\x03\x04"}, {"tar", 257, "ustar"},
}

const convertRemedy = "qemu-img convert -O raw FILE NEWFILE"

var errNotSelfContained = errs.E(errs.NotSupported, "", "", "the image refers to a backing file or a data file").WithRemedy(convertRemedy)

// DetectFormat returns the format of a disk that begins with header. It is for a machine's creation only, because a
// guest can write any header to a raw disk.
func DetectFormat(header []byte) (string, error) {
	if len(header) < HeaderSize {
		return "", errs.E(errs.Invalid, "", "", "the file has %d bytes, less than one sector", len(header))
	}
	if bytes.HasPrefix(header, []byte("QFI\xfb")) {
		const externalData = 1 << 2
		be := binary.BigEndian
		switch version := be.Uint32(header[4:]); {
		case version != 2 && version != 3:
			return "", errs.E(errs.NotSupported, "", "", "qcow version %d is not supported", version).WithRemedy(convertRemedy)
		case be.Uint64(header[8:]) != 0, version == 3 && be.Uint64(header[72:])&externalData != 0:
			return "", errNotSelfContained
		case be.Uint32(header[32:]) != 0:
			return "", errs.E(errs.NotSupported, "", "", "the image is encrypted")
		}
		return Qcow2, nil
	}
	for _, f := range foreignFormats {
		if bytes.HasPrefix(header[f.offset:], []byte(f.magic)) {
			return "", errs.E(errs.NotSupported, "", "", "it is a %s file, not a raw or qcow2 image", f.name).WithRemedy("unpack it, or run " + convertRemedy)
		}
	}
	return Raw, nil
}

// checkDisk verifies that the paused QEMU has opened the machine's disk. The path may lead to another file by now, and
// a guest that migrated onto that would corrupt it.
func (t *task) checkDisk(ctx context.Context, disk Disk) error {
	var drives []struct {
		Inserted struct {
			Image struct {
				Backing  string `json:"backing-filename"`
				Specific struct {
					Data struct {
						File string `json:"data-file"`
					}
				} `json:"format-specific"`
			}
		}
	}
	if err := t.call(ctx, "query-block", nil, &drives); err != nil {
		return err
	}
	path := filepath.Join(t.d.Mount, disk.Path)
	for _, d := range drives {
		if image := d.Inserted.Image; image.Backing != "" || image.Specific.Data.File != "" {
			return errs.Wrap(errNotSelfContained, "disk", path)
		}
	}
	switch open, err := holds(t.Task.Handle().Program, t.d.Mount, disk.Inode); {
	case err != nil:
		return errs.Wrap(err, "inspect disk", path)
	case !open:
		return errs.E(errs.NotSupported, "disk", path, "another file has replaced it; move the original back, or remove the virtual machine and create it again")
	case t.d.Local(ids.Inode(disk.Inode)):
		return errs.E(errs.NotSupported, "disk", path, "it is in a session volume")
	}
	return nil
}

// maxDescriptors bounds the search among QEMU's descriptors, of which it has a few for each CPU.
const maxDescriptors = 4096

// holds reports whether a process has an inode of a mount open. It sends the file system no request.
func holds(pid int, mount string, inode uint64) (bool, error) {
	var root, st unix.Statx_t
	if err := unix.Statx(unix.AT_FDCWD, mount, unix.AT_STATX_DONT_SYNC, unix.STATX_INO, &root); err != nil {
		return false, err
	}
	dir, err := os.Open(fmt.Sprintf("/proc/%d/fd", pid))
	if err != nil {
		return false, err
	}
	defer dir.Close()
	names, err := dir.Readdirnames(maxDescriptors)
	for _, name := range names {
		if unix.Statx(int(dir.Fd()), name, unix.AT_STATX_DONT_SYNC, unix.STATX_INO, &st) == nil &&
			st.Ino == inode && st.Dev_major == root.Dev_major && st.Dev_minor == root.Dev_minor {
			return true, nil
		}
	}
	return false, err
}
