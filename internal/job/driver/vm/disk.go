package vm

import (
	"bytes"
	"context"
	"encoding/binary"
	"fmt"
	"os"
	"path/filepath"
	"strings"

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

// DetectFormat returns the format of a disk that begins with header. It is for a new disk only, because a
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

// checkFiles verifies that the paused QEMU has opened the machine's files. A path may lead to another file by now, and
// a guest that migrated onto that would corrupt it.
func (t *task) checkFiles(ctx context.Context, files []*Disk) error {
	var drives []struct {
		Inserted struct {
			Image struct {
				Filename string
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
	for _, d := range drives {
		if image := d.Inserted.Image; image.Backing != "" || image.Specific.Data.File != "" {
			return errs.Wrap(errNotSelfContained, "disk", quote(image.Filename))
		}
	}
	open, err := openFiles(t.Task.Handle().Program, t.d.Mount)
	if err != nil {
		return errs.Wrap(err, "inspect QEMU's disks", "")
	}
	for _, disk := range files {
		path := filepath.Join(t.d.Mount, disk.Path)
		switch name, found := open[disk.Inode]; {
		case !found, len(files) > 1 && !strings.HasSuffix(name, "/"+disk.Path): // two files may have swapped names
			return errs.E(errs.NotSupported, "disk", path, "another file has replaced it; move the original back, or attach the new one with unum vm set")
		case t.d.Local(ids.Inode(disk.Inode)):
			return errs.E(errs.NotSupported, "disk", path, "it is in a session volume")
		}
	}
	return nil
}

// maxDescriptors bounds the search among QEMU's descriptors, of which it has a few for each CPU.
const maxDescriptors = 4096

// openFiles returns the paths of a mount's inodes that a process has open. It sends the file system no request.
func openFiles(pid int, mount string) (map[uint64]string, error) {
	var root, st unix.Statx_t
	if err := unix.Statx(unix.AT_FDCWD, mount, unix.AT_STATX_DONT_SYNC, unix.STATX_INO, &root); err != nil {
		return nil, err
	}
	dir, err := os.Open(fmt.Sprintf("/proc/%d/fd", pid))
	if err != nil {
		return nil, err
	}
	defer dir.Close()
	open := map[uint64]string{}
	names, err := dir.Readdirnames(maxDescriptors)
	for _, name := range names {
		if unix.Statx(int(dir.Fd()), name, unix.AT_STATX_DONT_SYNC, unix.STATX_INO, &st) == nil &&
			st.Dev_major == root.Dev_major && st.Dev_minor == root.Dev_minor {
			path, _ := os.Readlink(filepath.Join(dir.Name(), name)) // without it, the file is refused
			open[st.Ino] = strings.TrimSuffix(path, " (deleted)")   // as after an invalidation of its name
		}
	}
	return open, err
}
