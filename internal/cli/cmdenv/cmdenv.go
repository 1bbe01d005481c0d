// Package cmdenv is the environment of all subcommands: the connection to the daemon, input and output, the exit code,
// and shell completion.
package cmdenv

import (
	"encoding/json"
	"fmt"
	"io"
	"slices"
	"strings"
)

// Code is an error that ends the program with that exit code and no further message.
type Code int

func (c Code) Error() string { return fmt.Sprintf("exit code %d", int(c)) }

// Exit returns n as a Code, or nil for 0.
func Exit(n int) error {
	if n == 0 {
		return nil
	}
	return Code(n)
}

// JSON prints the result of a subcommand with --json.
func JSON(w io.Writer, v any) error {
	e := json.NewEncoder(w)
	e.SetIndent("", "  ")
	return e.Encode(v)
}

// Typed returns the program's arguments for a remedy. The front end has replaced a token by -, which becomes TOKEN.
func Typed(args []string) string {
	args = slices.Clone(args)
	if i := slices.Index(args, "-"); i >= 0 {
		args[i] = "TOKEN"
	}
	return strings.Join(args, " ")
}
