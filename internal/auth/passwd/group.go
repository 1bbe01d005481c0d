package passwd

import (
	"os/user"
	"strings"

	"github.com/unum-os/unum/internal/base/errs"
)

// GroupID returns the GID of the group with a name, in decimal. If there is none, the error's class is NotFound.
func GroupID(name string) (string, error) {
	if g, err := user.LookupGroup(name); err == nil {
		return g.Gid, nil
	}
	line, err := getent("group", name)
	if f := strings.Split(line, ":"); err == nil && len(f) == 4 && !numeric.MatchString(name) {
		return f[2], nil
	} else if err != nil && !errs.Has(err, errs.NotFound) {
		return "", err
	}
	return "", errs.E(errs.NotFound, "", "", "this machine has no group %.100q", name)
}
