//go:build !embedcore

package main

import (
	"os"
	"slices"
	"syscall"

	"github.com/unum-os/unum/internal/cli"
	"github.com/unum-os/unum/internal/control/socket"
)

// builtinCore runs the core in this process; it returns only when that failed.
func builtinCore(args []string) int {
	// An inherited fingerprint is another build's. A daemon would offer this program under it.
	if err := os.Unsetenv(socket.ImageEnv); err != nil {
		return fail("cannot unset %s: %v", socket.ImageEnv, err)
	}
	if !slices.Equal(args, os.Args[1:]) { // only exec removes the token from /proc/PID/cmdline
		err := syscall.Exec("/proc/self/exe", append([]string{"unum"}, args...), os.Environ())
		return fail("cannot restart without the token in the arguments: %v", err)
	}
	cli.Main()
	return 0
}
