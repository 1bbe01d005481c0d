// Package passwd looks up this machine's accounts, including those of a directory service such as LDAP.
//
// A static program cannot load NSS modules, so an account that /etc/passwd lacks costs a run of getent(1).
package passwd

import (
	"context"
	"errors"
	"os/exec"
	"os/user"
	"regexp"
	"strconv"
	"strings"
	"time"

	"github.com/unum-os/unum/internal/auth/idmap"
	"github.com/unum-os/unum/internal/base/errs"
)

const (
	// lookupLimit bounds getent, which hangs while a directory server is unresponsive.
	lookupLimit = 10 * time.Second
	// keyNotFound is getent's exit code for an unknown key.
	keyNotFound = 2
)

// Account is an entry of the user database.
type Account struct {
	user.User
	fromNSS bool
}

// numeric matches the keys that getent takes for a UID. It would answer 4294967296 with root's entry.
var numeric = regexp.MustCompile(`^[[:space:]]*[-+]?[0-9]*$`)

// ByName returns the account with a name. If there is none, the error's class is NotFound.
func ByName(name string) (Account, error) {
	if u, err := user.Lookup(name); err == nil {
		return Account{User: *u}, nil
	}
	if numeric.MatchString(name) {
		return Account{}, notFound(name)
	}
	return fromNSS(name)
}

// ByUID is like ByName for a UID.
func ByUID(uid uint32) (Account, error) {
	key := strconv.FormatUint(uint64(uid), 10)
	if u, err := user.LookupId(key); err == nil {
		return Account{User: *u}, nil
	}
	return fromNSS(key)
}

// IDs returns the account's UID, primary group and other groups.
func (a Account) IDs() (idmap.IDs, error) {
	groups, err := a.groups()
	if err != nil {
		return idmap.IDs{}, err
	}
	var numbers []uint32
	for _, text := range append([]string{a.Uid, a.Gid}, groups...) {
		n, err := strconv.ParseUint(text, 10, 32)
		if err != nil {
			return idmap.IDs{}, errs.E(errs.Invalid, "", "", "user %.100q has the invalid ID %.100q", a.Username, text)
		}
		numbers = append(numbers, uint32(n))
	}
	return idmap.IDs{UID: numbers[0], GID: numbers[1], Groups: numbers[2:]}, nil
}

// groups begins with the primary group.
func (a Account) groups() ([]string, error) {
	if !a.fromNSS {
		return a.GroupIds()
	}
	line, err := getent("initgroups", a.Username)
	groups := []string{a.Gid}
	for gid := range strings.FieldsSeq(strings.TrimPrefix(line, a.Username)) { // a name can contain spaces
		if gid != a.Gid {
			groups = append(groups, gid)
		}
	}
	return groups, err
}

func fromNSS(key string) (Account, error) {
	line, err := getent("passwd", key)
	if err != nil {
		return Account{}, err
	}
	f := strings.Split(line, ":")
	if len(f) != 7 {
		return Account{}, errs.E(errs.Invalid, "", "", "getent passwd prints a malformed entry for %.100q", key)
	}
	return Account{User: user.User{Username: f[0], Uid: f[2], Gid: f[3], HomeDir: f[5]}, fromNSS: true}, nil
}

func getent(database, key string) (string, error) {
	ctx, cancel := context.WithTimeoutCause(context.Background(), lookupLimit, errors.New("the directory service does not answer"))
	defer cancel()
	cmd := exec.CommandContext(ctx, "getent", "--", database, key)
	cmd.WaitDelay = lookupLimit
	out, err := cmd.Output()
	switch {
	case err == nil:
		return strings.TrimSuffix(string(out), "\n"), nil
	case errors.Is(err, exec.ErrNotFound), cmd.ProcessState.ExitCode() == keyNotFound:
		return "", notFound(key)
	case ctx.Err() != nil:
		err = context.Cause(ctx)
	}
	return "", errs.E(errs.Unavailable, "", "", "getent %s %.100q: %w", database, key, err)
}

func notFound(key string) error {
	return errs.E(errs.NotFound, "", "", "this machine has no user %.100q", key)
}
