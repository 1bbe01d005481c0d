package main

import (
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"
)

// groups are the workloads that run together. Those up to "cold" share a directory, and run in this order.
var groups = map[string]func(*bench){
	"fresh":    (*bench).fresh,
	"names":    (*bench).names,
	"repeat":   (*bench).repeat,
	"requests": (*bench).requests,
	"idle":     (*bench).idle,
	"look":     func(b *bench) { b.untimed(in("listed", b.sh("ls", "-l"))) }, // on another node
	"remove":   (*bench).remove,
	"synced":   func(b *bench) { b.time("synced", writeSynced) },
	"sqlite":   func(b *bench) { b.time("sqlite", b.transactions) },
	"pgbench":  (*bench).pgbench,
	"large":    (*bench).large,
	"cold":     func(b *bench) { b.next("read-cold", readLarge) },

	"grow":    func(b *bench) { b.grow(200_000) },
	"million": func(b *bench) { b.grow(1_000_000) },
	"warm":    (*bench).warm,
}

func (b *bench) clone(dir string) error {
	return b.command(dir, "", "git", "clone", "-q", filepath.Join(b.input, "source.git"), "clone")
}

func (b *bench) status(dir string) error {
	return b.command(filepath.Join(dir, "clone"), "", "git", "status", "--porcelain")
}

func (b *bench) writeLarge(dir string) error { return writeLarge(dir, b.seed) }

// fresh creates files and looks at them at once.
func (b *bench) fresh() {
	b.untimed(in("listed", func(d string) error { return os.MkdirAll(d, 0o755) }))
	b.time("create", in("listed", b.create(1024)))
	b.next("stat-fresh", in("listed", statAll))
	b.time("clone", b.clone)
	b.next("status-fresh", b.status)
}

// names changes many names.
func (b *bench) names() {
	b.untimed(b.sh("mkdir", "many", "copy", "tar"))
	b.untimed(in("many", b.create(4096)))
	b.again("read", in("many", readAll))
	b.time("rename", in("many", renameAll))
	b.time("delete", in("many", deleteAll))
	b.time("copy", in("copy", b.sh("cp", "-r", filepath.Join(b.input, "source"), ".")))
	b.time("tar", in("tar", b.sh("tar", "xf", filepath.Join(b.input, "source.tar"))))
	b.rest()
}

// repeat reads cached names and attributes.
func (b *bench) repeat() {
	b.again("stat", in("listed", statAll))
	b.again("list", in("listed", b.sh("ls", "-lR")))
	b.again("status", b.status)
}

// idle follows repeat after at least ten seconds.
func (b *bench) idle() {
	b.next("list-idle", in("listed", b.sh("ls", "-lR")))
	b.next("status-idle", b.status)
}

// remove deletes the files that another node has just listed.
func (b *bench) remove() {
	b.next("delete-seen", in("listed", func(d string) error { return each(d, unix.Unlink) }))
	b.rest()
}

// large writes and reads a large file.
func (b *bench) large() {
	b.time("write", b.writeLarge)
	b.next("read-fresh", readLarge)
	b.again("read-large", readLarge)
}
