package upgrade

import (
	"fmt"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/cluster/clusterversion"
)

// ReleaseOf returns the newest cluster version that a program supports, given the program's own version, such as
// 0.6.0-dev.2400. The earliest releases call themselves 0.0.0, and count as version 1. It returns 0 for any other text.
func ReleaseOf(version string) clusterversion.Version {
	var minor uint8
	if _, err := fmt.Sscanf(version, "0.%d.", &minor); err != nil {
		return 0
	}
	return clusterversion.Version(max(minor, 3) - 2)
}

// CheckVersions returns why a daemon must not be restarted into the installed version. oldest is the release that the
// node's data directory needs, which is also the least that the cluster version can be.
func CheckVersions(running, installed string, oldest clusterversion.Version) error {
	from, to := ReleaseOf(running), ReleaseOf(installed)
	refuse := func(format string, args ...any) error { return errs.E(errs.NotSupported, "", "", format, args...) }
	switch {
	case to == 0:
		return refuse("the installed version %q belongs to no known release", installed)
	case to < oldest:
		return refuse("the installed version %s cannot open the data directory, because the upgrade to %v was finalized", installed, oldest)
	case to > from+1 || from > to+1:
		return refuse("the installed version %s is more than one release away from the running version %s", installed, running)
	case to > oldest+1:
		return refuse("the installed version %s needs the upgrade to %v to be finalized first", installed, to-1)
	}
	return nil
}
