package container

import (
	"fmt"
	"slices"
	"strings"

	"github.com/unum-os/unum/internal/auth/idmap"
	"github.com/unum-os/unum/internal/base/errs"
)

// Check refuses options that are malformed, or that the job may not have.
func (l *Launch) Check(root, privateNetwork bool) error {
	err := l.Options.Check()
	if err == nil && !root {
		err = l.Options.CheckOrdinary()
	}
	if err == nil && !privateNetwork {
		err = l.Options.CheckHostNetwork()
	}
	return err
}

// OnlyUser interprets USER[:GROUP] and further groups in a container that has no IDs but those of its job.
func OnlyUser(own idmap.IDs, name string, groups []string) (idmap.IDs, error) {
	who, mine := own, append([]uint32{own.GID}, own.Groups...)
	find := func(group string) int {
		return slices.IndexFunc(mine, func(gid uint32) bool { return fmt.Sprint(gid) == group })
	}
	user, primary, _ := strings.Cut(name, ":")
	if user != "" && user != fmt.Sprint(own.UID) {
		return who, errs.E(errs.Permission, "", "", "this container can run only as its user %d, and not as %.100q", own.UID, user)
	}
	for _, group := range append([]string{primary}, groups...) {
		if group != "" && find(group) < 0 {
			return who, errs.E(errs.Permission, "", "", "this container can have only its user's groups %v, and not %.100q", mine, group)
		}
	}
	if primary != "" {
		who.GID, who.Groups = mine[find(primary)], mine
	}
	return who, nil
}
