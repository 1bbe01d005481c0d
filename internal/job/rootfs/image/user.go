package image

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

// text returns the beginning of a regular file, or "".
func (t *tree) text(path string) string {
	fd, err := unix.Openat2(t.fd, path, &unix.OpenHow{Flags: unix.O_RDONLY | unix.O_NONBLOCK | unix.O_CLOEXEC, Resolve: unix.RESOLVE_IN_ROOT})
	if err != nil {
		return ""
	}
	f := os.NewFile(uintptr(fd), path)
	defer f.Close()
	b, _ := io.ReadAll(io.LimitReader(f, maxJSON)) // a name that is missing then is refused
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

// resolveUser interprets an image's USER[:GROUP] with its own account files.
func resolveUser(spec, passwd, group string) (who idmap.IDs, home string, err error) {
	userName, groupName, _ := strings.Cut(spec, ":")
	user, ok := findAccount(parseAccounts(passwd, 6), cmp.Or(userName, "0"))
	if !ok && userName != "root" {
		return who, "", refuse(errs.Invalid, "the image's user %.100q is not in its /etc/passwd", userName)
	}
	who.UID, home = user.id, "/"
	groups := parseAccounts(group, 4)
	if user.fields != nil {
		home = cmp.Or(user.fields[5], home)
		for _, g := range groups {
			if groupName == "" && slices.Contains(strings.Split(g.fields[3], ","), user.fields[0]) {
				who.Groups = append(who.Groups, g.id)
			}
		}
		groupName = cmp.Or(groupName, user.fields[3])
	}
	// Docker gives a user without an account group 0, which here would be the node's.
	primary, ok := findAccount(groups, cmp.Or(groupName, strconv.Itoa(int(who.UID))))
	if !ok && groupName != "root" {
		return who, "", refuse(errs.Invalid, "the image's group %.100q is not in its /etc/group", groupName)
	}
	who.GID = primary.id
	return who, strings.ToValidUTF8(home, "?"), nil
}
