// Command files times file workloads for bench/files/run and bench/client/run.
//
//	files input INPUT               creates a source tree, its archive and its repository
//	files GROUP INPUT SIDE DIR      runs one group of workloads in DIR; see groups
//	files GROUP UNUM LAB SIDE DIR   runs one of clusterGroups from the host, in a lab of the binary UNUM
//	files table                     compares /unum with the other file systems
//	files compare                   compares a client with a storage node
//
// A group prints one line for each measurement: workload, side and value, usually in seconds.
// The tables read such lines.
package main

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"
)

func main() {
	if err := run(os.Args[1:]); err != nil {
		fmt.Fprintln(os.Stderr, "files:", err)
		os.Exit(1)
	}
}

func run(args []string) error {
	switch {
	case len(args) == 2 && args[0] == "input":
		return makeInput(args[1])
	case len(args) == 4 && groups[args[0]] != nil:
		b := bench{input: args[1], side: args[2], dir: args[3], seed: int(time.Now().UnixNano())}
		b.untimed(func(dir string) error { return os.MkdirAll(dir, 0o755) })
		groups[args[0]](&b)
		return b.err
	case len(args) == 5 && clusterGroups[args[0]] != nil:
		c := openCluster(args[1], args[2], args[3], args[4])
		clusterGroups[args[0]](c)
		return c.err
	case len(args) == 1 && args[0] == "compare":
		return compare(os.Stdin, os.Stdout)
	case len(args) == 1 && args[0] == "table":
		return table(os.Stdin, os.Stdout)
	}
	return errors.New("bench/files/run calls this")
}

// bench runs workloads on one file system.
type bench struct {
	input, side, dir string
	seed             int   // of file contents; equal contents would be stored once
	err              error // the first; nothing runs after it
}

// step is a piece of work in the benchmark's directory.
type step func(dir string) error

// in runs do in a subdirectory.
func in(sub string, do step) step {
	return func(dir string) error { return do(filepath.Join(dir, sub)) }
}

func (b *bench) sh(command ...string) step {
	return func(dir string) error { return b.command(dir, "", command...) }
}

func (b *bench) create(size int) step {
	return func(dir string) error { return createAll(dir, size, b.seed) }
}

func (b *bench) untimed(do step) {
	if b.err == nil {
		b.err = do(b.dir)
	}
}

func (b *bench) report(workload string, value float64) {
	if b.err == nil {
		fmt.Println(workload, b.side, value)
	}
}

// next times do without a pause after the previous step.
func (b *bench) next(workload string, do step) {
	began := time.Now()
	b.untimed(do)
	b.report(workload, time.Since(began).Seconds())
}

// rest flushes earlier work and leaves the other nodes time to apply it.
func (b *bench) rest() {
	b.untimed(settle)
	time.Sleep(200 * time.Millisecond)
}

// time times do on an idle file system.
func (b *bench) time(workload string, do step) {
	b.rest()
	b.next(workload, do)
}

// again times the third of three runs.
func (b *bench) again(workload string, do step) {
	b.rest()
	b.untimed(do)
	b.untimed(do)
	b.next(workload, do)
}

// command runs one in dir, with no settings of git but those of the input.
func (b *bench) command(dir, stdin string, command ...string) error {
	c := exec.Command(command[0], command[1:]...)
	c.Dir = dir
	c.Stdin = strings.NewReader(stdin)
	c.Env = append(os.Environ(), "LC_ALL=C", "HOME="+b.input, "XDG_CONFIG_HOME="+b.input, "GIT_CONFIG_NOSYSTEM=1",
		"GIT_AUTHOR_DATE=2026-01-01T00:00:00Z", "GIT_COMMITTER_DATE=2026-01-01T00:00:00Z")
	var said strings.Builder
	c.Stderr = &said
	if err := c.Run(); err != nil {
		return fmt.Errorf("%s: %w: %s", strings.Join(command, " "), err, strings.TrimSpace(said.String()))
	}
	return nil
}

// transactions inserts rows one by one, with the sqlite3 command or python3's.
func (b *bench) transactions(dir string) error {
	var sql strings.Builder
	sql.WriteString("create table t(a integer primary key, b text);\n")
	for i := range transactions {
		fmt.Fprintf(&sql, "insert into t values(%d, 'the text of row %d');\n", i, i)
	}
	if _, err := exec.LookPath("sqlite3"); err == nil {
		return b.command(dir, sql.String(), "sqlite3", "-bail", "sqlite")
	}
	return b.command(dir, sql.String(), "python3", "-c", `import sqlite3, sys
c = sqlite3.connect("sqlite", isolation_level=None)
for line in sys.stdin: c.execute(line)`)
}
