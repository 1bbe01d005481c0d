package main

import (
	"fmt"
	"io"
	"os"
	"path/filepath"
	"time"
)

// clientGoal is the speed that a client should reach, a storage node being 1.
const clientGoal = 0.9

// warm is one turn of the workloads that a node serves from its caches. The first turn creates the files.
func (b *bench) warm() error {
	top := b.sides[0].dir
	sh := func(dir string, command ...string) func(string) error {
		return func(string) error { return b.command(filepath.Join(top, dir), "", command...) }
	}
	in := func(dir string, do func(string) error) func(string) error {
		return func(string) error { return do(filepath.Join(top, dir)) }
	}
	seed := int(time.Now().Unix()) // equal content would be stored once
	if os.Mkdir(top, 0o755) == nil {
		b.untimed(sh("", "mkdir", "many", "read"))
		b.untimed(in("read", func(d string) error { return createAll(d, 4096, seed) }))
		b.untimed(sh("", "git", "clone", "-q", filepath.Join(b.input, "source.git"), "clone"))
		b.untimed(func(d string) error { return writeLarge(d, seed) })
	}
	b.again("stat", in("read", statAll))
	b.again("list", sh("read", "ls", "-lR"))
	b.again("status", sh("clone", "git", "status", "--porcelain"))
	b.again("read", in("read", readAll))
	b.again("read-large", readLarge)
	b.time("create", in("many", func(d string) error { return createAll(d, 1024, seed) }))
	b.time("rename", in("many", renameAll))
	b.time("delete", in("many", deleteAll))
	return b.err
}

// compare makes a table from the lines that warm printed for the sides "store" and "client".
func compare(from io.Reader, to io.Writer) error {
	times, err := readTimes(from)
	if err != nil {
		return err
	}
	fmt.Fprint(to, "|workload|storage node|client|speed||\n|---|---|---|---|---|\n")
	for _, r := range rows {
		store, client := median(times[[2]string{r.key, "store"}]), median(times[[2]string{r.key, "client"}])
		if store == 0 || client == 0 {
			continue
		}
		mark := ""
		if store/client < clientGoal {
			mark = "missed"
		}
		fmt.Fprintf(to, "|%s|%s|%s|%.2f|%s|\n", r.title, r.show(store), r.show(client), store/client, mark)
	}
	return nil
}
