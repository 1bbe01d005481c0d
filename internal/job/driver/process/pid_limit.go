package process

import (
	"cmp"
	"log/slog"
	"os"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/job/shim"
	"github.com/unum-os/unum/internal/sys/kernel"
)

// allPIDs is the highest value of kernel.pid_max. The cluster divides that many PIDs among its nodes.
const allPIDs = 1 << 22

// pidLimitFile returns the setting that bounds the PIDs of jobs, or "" if each PID namespace has its own. Tests replace it.
var pidLimitFile = func() string {
	if kernel.HasNamespacePIDMax() {
		return ""
	}
	return "/proc/sys/kernel/pid_max"
}

// lowPIDLimit returns the value in file if it is known to be too low, or 0.
func lowPIDLimit(file string) int {
	if file == "" {
		return 0
	}
	b, _ := os.ReadFile(file)
	if limit, _ := strconv.Atoi(strings.TrimSpace(string(b))); limit < allPIDs {
		return limit
	}
	return 0
}

// raisePIDLimit makes room for the PIDs that the cluster grants. Without that, jobs on different nodes would get the same
// PIDs, and overwrite each other's temporary files.
func raisePIDLimit(file string, log *slog.Logger) error {
	limit := lowPIDLimit(file)
	if limit == 0 {
		return nil
	}
	if err := os.WriteFile(file, []byte(strconv.Itoa(allPIDs)), 0); err != nil {
		return errPIDLimit(limit, err)
	}
	log.Info("kernel.pid_max was raised, so that jobs get PIDs that are unique in the cluster", "from", limit, "to", allPIDs)
	return nil
}

// checkPIDLimit returns the error that raisePIDLimit would, as far as this user can tell.
func checkPIDLimit(file string) error {
	if limit := lowPIDLimit(file); limit != 0 && os.Geteuid() == 0 {
		if err := unix.Access(file, unix.W_OK); err != nil {
			return errPIDLimit(limit, err)
		}
	}
	return nil
}

// highestPage returns the end of the pages whose numbers this kernel gives.
func highestPage(file string) uint32 {
	return uint32(cmp.Or(lowPIDLimit(file), allPIDs) / shim.PageSize)
}

// errPIDLimit returns nil if a limit that cannot be raised still leaves room for some of the cluster's PIDs.
func errPIDLimit(limit int, cause error) error {
	if limit/shim.PageSize > shim.OwnNumbers/shim.PageSize {
		return nil
	}
	return errs.E(errs.NotSupported, "", "", "jobs are refused, because kernel.pid_max is only %d and cannot be raised: %v", limit, cause).
		WithRemedy("on the node's host, sysctl -w kernel.pid_max=%d, and add that setting to /etc/sysctl.d", allPIDs)
}
