package main

import (
	"fmt"
	"io"
	"os"
	"path/filepath"
)

// clientGoal is the speed that a client should reach, a storage node being 1.
const clientGoal = 0.9

// warm is one turn of the workloads that a node serves from its caches. The first turn creates the files.
func (b *bench) warm() {
	if os.Mkdir(filepath.Join(b.dir, "many"), 0o755) == nil {
		b.untimed(b.sh("mkdir", "read"))
		b.untimed(in("read", b.create(4096)))
		b.untimed(b.clone)
		b.untimed(b.writeLarge)
	}
	b.again("stat", in("read", statAll))
	b.again("list", in("read", b.sh("ls", "-lR")))
	b.again("status", b.status)
	b.again("read", in("read", readAll))
	b.again("read-large", readLarge)
	b.time("create", in("many", b.create(1024)))
	b.time("rename", in("many", renameAll))
	b.time("delete", in("many", deleteAll))
}

// compare makes a table from the lines that warm printed for the sides "store" and "client".
func compare(from io.Reader, to io.Writer) error {
	times, err := readSamples(from)
	if err != nil {
		return err
	}
	fmt.Fprint(to, "|workload|storage node|client|speed||\n|---|---|---|---|---|\n")
	for _, r := range rows {
		store, client := times.median(r.key, "store"), times.median(r.key, "client")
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
