// Package accounts interprets the account files of an image.
package accounts

import (
	"cmp"
	"io"
	"math"
	"os"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/auth/idmap"
	"github.com/unum-os/unum/internal/base/errs"
)

// maxFile bounds what is read of an account file, in bytes.
const maxFile = 4 << 20

// Files holds the contents of /etc/passwd and /etc/group.
type Files struct{ Passwd, Group string }

// Read returns the files of an open root directory. One that cannot be read is empty.
func Read(root int) Files { return Files{text(root, "etc/passwd"), text(root, "etc/group")} }

// text returns the beginning of a regular file, or "".
func text(root int, path string) string {
	fd, err := unix.Openat2(root, path, &unix.OpenHow{Flags: unix.O_RDONLY | unix.O_NONBLOCK | unix.O_CLOEXEC, Resolve: unix.RESOLVE_IN_ROOT})
	if err != nil {
		return ""
	}
	f := os.NewFile(uintptr(fd), path)
	defer f.Close()
	if st, err := f.Stat(); err != nil || !st.Mode().IsRegular() {
		return ""
	}
	b, _ := io.ReadAll(io.LimitReader(f, maxFile)) // a name that is missing then is refused
	return string(b)
}

// parseID refuses the highest number, with which setresuid would change nothing.
func parseID(s string) (uint32, bool) {
	n, err := strconv.ParseUint(s, 10, 32)
	return uint32(n), err == nil && n != math.MaxUint32
}

// account is a line of passwd or group.
type account struct {
	id     uint32
	fields []string
}

func parseAccounts(text string, fields int) (list []account) {
	for line := range strings.Lines(text) {
		if f := strings.Split(strings.TrimSpace(line), ":"); len(f) >= fields {
			if id, ok := parseID(f[2]); ok {
				list = append(list, account{id, f})
			}
		}
	}
	return list
}

// findAccount looks up a name or a number. A number needs no line.
func findAccount(list []account, key string) (account, bool) {
	id, numeric := parseID(key)
	for _, a := range list {
		if numeric && a.id == id || !numeric && a.fields[0] == key {
			return a, true
		}
	}
	return account{id: id}, numeric
}

// ForContainer is ForJob with further groups. As under Docker, the primary group is also a supplementary one.
func (f Files) ForContainer(spec string, more []string) (who idmap.IDs, home string, err error) {
	if who, home, err = f.ForJob(spec); err != nil {
		return who, "", err
	}
	for _, name := range more {
		gid, err := f.group(name)
		if err != nil {
			return who, "", err
		}
		who.Groups = append(who.Groups, gid)
	}
	who.Groups = slices.Compact(slices.Sorted(slices.Values(append(who.Groups, who.GID))))
	return who, home, nil
}

// ForJob interprets USER[:GROUP]. As under Docker, a user without an account gets group 0.
func (f Files) ForJob(spec string) (who idmap.IDs, home string, err error) {
	userName, groupName, _ := strings.Cut(spec, ":")
	user, ok := findAccount(parseAccounts(f.Passwd, 6), cmp.Or(userName, "0"))
	if !ok && userName != "root" {
		return who, "", errs.E(errs.Invalid, "", "", "the image's user %.100q is not in its /etc/passwd", userName)
	}
	who.UID, home = user.id, "/"
	if user.fields != nil {
		home = cmp.Or(user.fields[5], home)
		for _, g := range parseAccounts(f.Group, 4) {
			if groupName == "" && slices.Contains(strings.Split(g.fields[3], ","), user.fields[0]) {
				who.Groups = append(who.Groups, g.id)
			}
		}
		groupName = cmp.Or(groupName, user.fields[3], strconv.Itoa(int(who.UID)))
	}
	who.GID, err = f.group(cmp.Or(groupName, "0"))
	return who, strings.ToValidUTF8(home, "?"), err
}

func (f Files) group(name string) (uint32, error) {
	g, ok := findAccount(parseAccounts(f.Group, 4), name)
	if !ok && name != "root" {
		return 0, errs.E(errs.Invalid, "", "", "the image's group %.100q is not in its /etc/group", name)
	}
	return g.id, nil
}
