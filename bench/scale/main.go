// Scale builds the synthetic data that bench/scale/run measures.
package main

import (
	"errors"
	"fmt"
	"log/slog"
	"os"
	"strconv"

	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/member/datadir"
)

const usage = `usage: scale KIND DIR N, where DIR is the data directory of a stopped cluster of one node
  released DIR GB   adds GB gigabytes of sparse segments that the index of the store lacks
  indexed DIR GB    adds GB gigabytes to the index of the store, without their segments
  files DIR N       adds N files below "tree" in the root volume`

var kinds = map[string]func(dir datadir.Dir, n int) error{"released": fillReleased, "indexed": fillIndexed, "files": fillVolume}

func main() {
	if err := run(os.Args[1:]); err != nil {
		fmt.Fprintln(os.Stderr, "scale:", err)
		os.Exit(1)
	}
}

func run(args []string) error {
	if len(args) != 3 || kinds[args[0]] == nil {
		return errors.New(usage)
	}
	n, err := strconv.ParseUint(args[2], 10, 31)
	if err != nil {
		return err
	}
	dir := datadir.Dir{Path: args[1], FS: disk.Real, Log: slog.New(slog.DiscardHandler)}
	lock, err := dir.Lock()
	if err != nil {
		return err
	}
	return errors.Join(kinds[args[0]](dir, int(n)), lock.Close())
}

// identity returns the node's description, and the key with which it names blocks.
func identity(dir datadir.Dir) (info datadir.Info, key [32]byte, err error) {
	if info, err = dir.LoadInfo(); err == nil {
		_, key, err = dir.LoadIdentity(info)
	}
	return info, key, err
}
