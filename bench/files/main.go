// Command files times what programs do with files on /unum, beside the same on ext4 and on bench/floor.
// bench/files/run makes the lab for it and calls it so:
//
//	files input DIR                        makes what is copied: a source tree, its archive, its repository
//	files turns DIR TIME EXT4 UNUM FLOOR   all workloads, three times if that fits into TIME
//	files cold EXT4 UNUM                   reads the large files that turns left, once
//	files table                            the table
//
// Turns and cold print a line for each time taken: workload, file system, seconds.
// The table is made of such lines. bench/client/run uses these:
//
//	files warm DIR SIDE UNUM               one turn of warm work
//	files compare                          the table of a client against a storage node
package main

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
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
	case len(args) == 6 && args[0] == "turns":
		limit, err := time.ParseDuration(args[2])
		if err != nil {
			return err
		}
		b := bench{input: args[1], sides: []side{{"ext4", args[3]}, {"unum", args[4]}, {"floor", args[5]}}}
		return b.turns(limit)
	case len(args) == 3 && args[0] == "cold":
		b := bench{sides: []side{{"ext4", args[1]}, {"unum", args[2]}}}
		b.time("read-cold", readLarge)
		return b.err
	case len(args) == 4 && args[0] == "warm":
		b := bench{input: args[1], sides: []side{{args[2], args[3]}}}
		return b.warm()
	case len(args) == 1 && args[0] == "compare":
		return compare(os.Stdin, os.Stdout)
	case len(args) == 1 && args[0] == "table":
		return table(os.Stdin, os.Stdout)
	}
	return errors.New("bench/files/run calls this")
}

// side is one of the directories that are compared.
type side struct{ name, dir string }

type bench struct {
	input string
	sides []side
	turn  int
	err   error // the first; nothing is done after it
}

// turns stops early when one more turn, as long as the longest, would end after limit.
func (b *bench) turns(limit time.Duration) error {
	began := time.Now()
	var longest time.Duration
	for b.turn = range 3 {
		t := time.Now()
		if t.Sub(began)+longest > limit {
			fmt.Fprintf(os.Stderr, "files: there is time for %d turns only\n", b.turn)
			break
		}
		b.all()
		longest = max(longest, time.Since(t))
	}
	return b.err
}

// all is one turn. What is looked at after the rest was not touched meanwhile, so
// each of the three has files of its own.
func (b *bench) all() {
	in := func(name string) string { return filepath.Join(b.input, name) }
	sh := func(dir string, command ...string) func(string) error {
		return func(d string) error { return b.command(filepath.Join(d, dir), "", command...) }
	}
	many := func(do func(dir string) error) func(string) error {
		return func(d string) error { return do(filepath.Join(d, "many")) }
	}
	b.untimed(sh("", "mkdir", "many", "listed", "read", "copy", "tar"))
	b.untimed(func(d string) error { return createAll(filepath.Join(d, "listed"), 1024, b.turn) })
	b.untimed(func(d string) error { return createAll(filepath.Join(d, "read"), 4096, b.turn) })
	b.time("create", many(func(d string) error { return createAll(d, 1024, b.turn) }))
	b.time("clone", sh("", "git", "clone", "-q", in("source.git"), "clone"))

	list, status := sh("listed", "ls", "-lR"), sh("clone", "git", "status", "--porcelain")
	b.again("stat", many(statAll))
	b.again("list", list)
	b.again("status", status)
	b.again("read", func(d string) error { return readAll(filepath.Join(d, "read")) })
	time.Sleep(10 * time.Second)
	b.time("stat-rested", many(statAll))
	b.time("list-rested", list)
	b.time("status-rested", status)

	b.time("rename", many(renameAll))
	b.time("delete", many(deleteAll))
	b.time("copy", sh("copy", "cp", "-r", in("source"), "."))
	b.untimed(sh("copy/source", "git", "init", "-q"))
	b.time("commit", sh("copy/source", "sh", "-c", "git add -A && git commit -q -m all"))
	b.time("tar", sh("tar", "tar", "xf", in("source.tar")))
	b.untimed(sh("", "rm", "-r", "many", "listed", "read", "copy", "tar", "clone"))

	defer func(all []side) { b.sides = all }(b.sides)
	b.sides = b.sides[:2] // the floor has no disk
	b.untimed(makeSynced)
	b.time("synced", writeSynced)
	b.time("sqlite", b.transactions)
	b.untimed(sh("", "rm", "-f", "synced", "sqlite", "large"))
	b.time("write", func(d string) error { return writeLarge(d, b.turn) })
	b.again("read-large", readLarge)
}

// order is the sides, the one that begins being another in each turn.
func (b *bench) order() []side {
	first := b.turn % len(b.sides)
	return slices.Concat(b.sides[first:], b.sides[:first])
}

func (b *bench) untimed(do func(dir string) error) {
	for _, s := range b.order() {
		if b.err == nil {
			b.err = do(s.dir)
		}
	}
}

// time prints how long do takes on each side.
func (b *bench) time(workload string, do func(dir string) error) { b.last(workload, 1, do) }

// again is time for what was done twice just before.
func (b *bench) again(workload string, do func(dir string) error) { b.last(workload, 3, do) }

// last prints how long the last of so many takes, on each side. They begin when
// nothing that was done before is left to be written, on any side.
func (b *bench) last(workload string, times int, do func(dir string) error) {
	for _, s := range b.order() {
		b.untimed(settle)
		if b.err != nil {
			return
		}
		time.Sleep(300 * time.Millisecond) // the other nodes apply it
		var t time.Time
		for range times {
			t = time.Now()
			if err := do(s.dir); err != nil {
				b.err = fmt.Errorf("%s: %w", workload, err)
				return
			}
		}
		fmt.Println(workload, s.name, time.Since(t).Seconds())
	}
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
