package main

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"
)

// tokenPrefix is what every join token starts with (package pki, which
// is too heavy to be used here).
const tokenPrefix = "unum1-"

// core runs the core; it returns only when that failed.
//
// The core finds this file again by UNUM_EXE: it starts shims from it.
// UNUM_CORE, a path, takes the place of the built-in core, for development.
func core() int {
	self, err := os.Executable()
	if err != nil {
		return fail("cannot find the path of this program: %v", err)
	}
	if err := os.Setenv("UNUM_EXE", self); err != nil {
		return fail("cannot set UNUM_EXE: %v", err)
	}
	if p := os.Getenv("UNUM_CORE"); p != "" {
		err := syscall.Exec(p, append([]string{"unum"}, os.Args[1:]...), os.Environ())
		return fail("cannot start the core %s: %v", p, err)
	}
	args, err := concealed(os.Args[1:])
	if err != nil {
		return fail("cannot pass the token to the core: %v", err)
	}
	return builtinCore(args)
}

// concealed returns the arguments for the core without a join token: it
// goes by standard input, since any user can read arguments, and those of a
// daemon for as long as it lives.
func concealed(args []string) ([]string, error) {
	prefix := tokenPrefix
	if len(args) > 0 && args[0] == "site" {
		prefix = "unumsite1-" // sitelink.TokenPrefix
	} else if len(args) == 0 || args[0] != "join" && args[0] != "witness" && args[0] != "token" {
		return args, nil
	}
	i := slices.IndexFunc(args, func(a string) bool { return strings.Contains(strings.ToLower(a), prefix) })
	if i < 0 {
		return args, nil
	}
	token := args[i] + "\n"
	if len(token) > 4096 { // of a pipe's capacity, and no token
		return nil, errors.New("it is too long")
	}
	var p [2]int
	if err := unix.Pipe(p[:]); err != nil {
		return nil, err
	}
	if _, err := unix.Write(p[1], []byte(token)); err != nil {
		return nil, err
	}
	if err := unix.Dup3(p[0], 0, 0); err != nil {
		return nil, err
	}
	unix.Close(p[0])
	unix.Close(p[1])
	args = slices.Clone(args)
	args[i] = "-"
	return args, nil
}

func fail(format string, args ...any) int {
	fmt.Fprintf(os.Stderr, "unum: "+format+"\n", args...)
	return 125
}
