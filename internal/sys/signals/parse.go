package signals

import (
	"cmp"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
)

// Parse reads a signal: 9, KILL or SIGKILL.
func Parse(s string) (int, error) {
	if n, err := strconv.Atoi(s); err == nil {
		if n < 0 || n > 64 {
			return 0, errs.E(errs.Invalid, "", "", "signal %d: want 0 to 64", n)
		}
		return n, nil
	}
	name := strings.ToUpper(s)
	if !strings.HasPrefix(name, "SIG") {
		name = "SIG" + name
	}
	if n := unix.SignalNum(name); n != 0 {
		return int(n), nil
	}
	if offset, ok := strings.CutPrefix(name, "SIGRTMIN"); ok { // numbered as by glibc and Docker
		if n, err := strconv.Atoi(cmp.Or(offset, "0")); err == nil && n >= 0 && n <= 30 {
			return 34 + n, nil
		}
	}
	return 0, errs.E(errs.Invalid, "", "", "unknown signal %q", s)
}
