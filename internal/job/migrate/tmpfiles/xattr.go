package tmpfiles

import (
	"archive/tar"
	"os"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/sys/beneath"
)

const (
	// xattrRecord begins the name of a PAX record that holds an extended attribute.
	xattrRecord = "SCHILY.xattr."
	// userXattr begins the attributes that are copied. The others belong to the machine, as labels do.
	userXattr = "user."
	// maxXattr is the kernel's limit for a value and for a file's list of names, in bytes.
	maxXattr = 64 << 10
)

// readXattrs adds the user attributes of a file to its header. It refuses an ACL, whose numbers may
// mean other people on the next machine; without the ACL the file's group would gain the mask's rights.
func readXattrs(f *os.File, h *tar.Header) error {
	path := "/proc/self/fd/" + strconv.Itoa(int(f.Fd()))
	if n, err := unix.Listxattr(path, nil); err != nil || n == 0 {
		return nil // the file system has none
	}
	buf := make([]byte, maxXattr)
	n, err := unix.Listxattr(path, buf)
	if err != nil {
		return errs.Wrap(err, "list the attributes of", h.Name)
	}
	for name := range strings.SplitSeq(string(buf[:n]), "\x00") {
		if strings.HasPrefix(name, "system.posix_acl_") {
			return errs.E(errs.NotSupported, "", "", "%s may belong to the job and has an ACL, which cannot be copied", h.Name)
		}
		if !strings.HasPrefix(name, userXattr) {
			continue
		}
		n, err := unix.Getxattr(path, name, buf)
		if err == unix.ENODATA {
			continue
		} else if err != nil {
			return errs.Wrap(err, "read the attributes of", h.Name)
		}
		if h.PAXRecords == nil {
			h.PAXRecords = map[string]string{}
		}
		h.PAXRecords[xattrRecord+name] = string(buf[:n])
	}
	return nil
}

// writeXattrs gives a new file the user attributes in its header.
func writeXattrs(file beneath.Inode, h *tar.Header) error {
	for key, value := range h.PAXRecords {
		if strings.HasPrefix(key, xattrRecord+userXattr) {
			if err := file.SetXattr(key[len(xattrRecord):], []byte(value)); err != nil {
				return errs.Wrap(err, "set the attributes of", h.Name)
			}
		}
	}
	return nil
}
