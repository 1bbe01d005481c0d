// Package attrs records the owners, set-ID bits and capabilities of an image's files, and restores them in a container.
//
// An ordinary user cannot store these attributes, and the shared file system may show root's files under other numbers
// on another node. The list therefore lies beside the image. Its owner can change it, so Apply trusts it no further
// than that user.
package attrs

import (
	"bufio"
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"strconv"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/auth/fsuser"
	"github.com/unum-os/unum/internal/auth/idmap"
)

// Suffix turns the path of an image's directory into that of its list.
const Suffix = ".attrs"

// CapabilityName is the extended attribute with a file's capabilities.
const CapabilityName = "security.capability"

// Entry is a file that does not simply belong to root.
type Entry struct {
	Path           string
	UID, GID, Mode uint32
	Capabilities   string // from Capabilities
}

const lineFormat = "%d %d %o %q %q\n"

// Append adds the entry to a list of them.
func (e Entry) Append(list []byte) []byte {
	return fmt.Appendf(list, lineFormat, e.UID, e.GID, e.Mode, e.Capabilities, e.Path)
}

// Privileged reports whether the file has set-ID bits or capabilities.
func (e Entry) Privileged() bool {
	return e.Mode&(unix.S_ISUID|unix.S_ISGID) != 0 || e.Capabilities != ""
}

func parse(line string) (e Entry, err error) {
	_, err = fmt.Sscanf(line, lineFormat, &e.UID, &e.GID, &e.Mode, &e.Capabilities, &e.Path)
	e.Mode, e.Capabilities = e.Mode&0o7777, Capabilities(e.Capabilities)
	return e, err
}

// Capabilities returns an attribute's value in revision 2, which names no user namespace, or "" if it is malformed.
func Capabilities(value string) string {
	if len(value) == 20 && value[3] == 2 || len(value) == 24 && value[3] == 3 {
		return string([]byte{value[0] & 1, 0, 0, 2}) + value[4:20]
	}
	return ""
}

// Range holds the node's IDs for a container's users and groups from 1 on.
type Range struct {
	First uint32 `cbor:"1,keyasint"`
	Count uint32 `cbor:"2,keyasint"`
}

// Has reports whether one of the node's IDs is in the range.
func (r Range) Has(id uint32) bool { return id >= r.First && id-r.First < r.Count }

// Mapping turns an image's IDs into the node's. The zero value is root's, which changes none.
type Mapping struct {
	User        idmap.IDs // stands for the image's root, and for the IDs beyond Subordinate
	Subordinate Range
}

// Of returns the node's IDs for an owner in the image.
func (m Mapping) Of(uid, gid uint32) (uint32, uint32) {
	if m.User.UID == 0 {
		return uid, gid
	}
	one := func(id, own uint32) uint32 {
		if id == 0 || id > m.Subordinate.Count {
			return own
		}
		return m.Subordinate.First + id - 1
	}
	return one(uid, m.User.UID), one(gid, m.User.GID)
}

// Owns reports whether the user has all rights to the files of one of the node's UIDs.
func (m Mapping) Owns(uid uint32) bool {
	return m.User.UID == 0 || uid == m.User.UID || m.Subordinate.Has(uid)
}

// Apply restores the attributes of an image in root, which is an overlay of it that no program uses yet.
func Apply(image string, root int, m Mapping) error {
	var f *os.File
	err := fsuser.As(m.User, func() (err error) {
		f, err = os.OpenFile(image+Suffix, os.O_RDONLY|unix.O_NOFOLLOW|unix.O_NONBLOCK, 0)
		return err
	})
	if errors.Is(err, fs.ErrNotExist) { // release 0.3 pulled it
		return nil
	} else if err != nil {
		return err
	}
	defer f.Close()
	if st, err := f.Stat(); err != nil || !st.Mode().IsRegular() {
		return fmt.Errorf("%s is not a regular file", f.Name())
	}
	right := map[[2]uint32]bool{{}: m.User.UID == 0} // in root's image, one file tells for all with its owner
	lines := bufio.NewScanner(f)
	for lines.Scan() {
		e, err := parse(lines.Text())
		if err != nil {
			return fmt.Errorf("%s is damaged: %w", f.Name(), err)
		}
		owner := [2]uint32{e.UID, e.GID}
		if _, known := right[owner]; !known && m.User.UID == 0 {
			var st unix.Stat_t
			right[owner] = unix.Fstatat(root, e.Path, &st, unix.AT_SYMLINK_NOFOLLOW) == nil && st.Uid == e.UID && st.Gid == e.GID
		}
		if !right[owner] {
			if err := e.Set(root, m); err != nil {
				return &fs.PathError{Op: "restore the owner of", Path: "/" + e.Path, Err: err}
			}
		}
	}
	return lines.Err()
}

// Set gives the file below root its attributes. It skips one that is missing or somebody else's.
func (e Entry) Set(root int, m Mapping) error {
	fd, err := unix.Openat2(root, e.Path, &unix.OpenHow{Flags: unix.O_PATH | unix.O_NOFOLLOW | unix.O_CLOEXEC,
		Resolve: unix.RESOLVE_BENEATH | unix.RESOLVE_NO_SYMLINKS | unix.RESOLVE_NO_XDEV})
	if err == unix.ENOENT || err == unix.ENOTDIR {
		return nil
	} else if err != nil {
		return err
	}
	defer unix.Close(fd)
	var st unix.Stat_t
	if err := unix.Fstat(fd, &st); err != nil || !m.Owns(st.Uid) {
		return err
	}
	uid, gid := m.Of(e.UID, e.GID)
	if err := unix.Fchownat(fd, "", int(uid), int(gid), unix.AT_EMPTY_PATH); err != nil || !e.Privileged() || st.Mode&unix.S_IFMT == unix.S_IFLNK {
		return err
	}
	path := "/proc/self/fd/" + strconv.Itoa(fd)
	if err := unix.Chmod(path, e.Mode); err != nil || e.Capabilities == "" {
		return err
	}
	value := []byte(e.Capabilities)
	if m.User.UID != 0 { // revision 3 counts only in a namespace whose root is that user
		value[3] = 3
		value = binary.LittleEndian.AppendUint32(value, m.User.UID)
	}
	return unix.Setxattr(path, CapabilityName, value, 0)
}
