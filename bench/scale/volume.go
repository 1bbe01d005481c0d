package main

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"strconv"
	"syscall"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/multiraft"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/member/datadir"
	"github.com/unum-os/unum/internal/store/block"
	"github.com/unum-os/unum/internal/store/segment"
)

const (
	dirFiles    = 100 // files in each directory
	blockFiles  = 10  // files that share a block
	fileBytes   = 100 // bytes of each file
	sparseEvery = 4   // one in so many blocks is three quarters dead, which gives compaction work
	batchDirs   = 20  // directories that are filled by one command
)

// filler writes to the root volume through its Raft group, as the daemon would.
type filler struct {
	group   *multiraft.Group
	store   *segment.Store
	key     [32]byte
	command meta.Command // has the session and its sequence number
	blocks  int
	err     error // the first
}

// fillVolume creates a valid tree of files with content, some ten times faster than a program could.
func fillVolume(dir datadir.Dir, files int) (err error) {
	info, key, err := identity(dir)
	if err != nil {
		return err
	}
	f := &filler{key: key}
	if f.store, err = segment.Open(segment.Config{Dir: dir.Join(datadir.DirBlocks)}); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, f.store.Close()) }()
	host, err := dir.OfflineHost(info.Node, false)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, host.Close()) }()
	if f.group, err = host.Open(ids.RootGroup, &meta.Machine{}); err != nil {
		return err
	}
	ctx, stop := context.WithCancel(context.Background())
	ended := make(chan error)
	go func() { ended <- host.Run(ctx) }()
	defer func() { stop(); err = errors.Join(err, <-ended) }()
	for end := time.Now().Add(time.Minute); !f.group.IsLeader() && time.Now().Before(end); {
		time.Sleep(10 * time.Millisecond)
	}

	f.command.Session = f.propose(meta.Command{Open: &meta.OpenSession{Node: info.Node, Nonce: 1}}).Session
	usage, err := meta.NewView(host.State(), f.group.Space()).Stat()
	f.command.Stored, f.err = usage.Collections, errors.Join(f.err, err)
	tree := f.do([]meta.Op{{Kind: meta.OpCreate, Parent: ids.RootInode, Name: "tree", Mode: syscall.S_IFDIR | 0o755}})[0].Ino
	for first, dirs := 0, files/dirFiles; first < dirs && f.err == nil; first += batchDirs {
		f.fillDirs(tree, first, min(first+batchDirs, dirs))
	}
	f.propose(meta.Command{End: f.command.Session})
	return f.err
}

// fillDirs creates the directories from first+1 to last, each with the files 1.o to 99.o and x.c.
func (f *filler) fillDirs(tree ids.Inode, first, last int) {
	var dirs, creates, writes []meta.Op
	for d := first; d < last; d++ {
		dirs = append(dirs, meta.Op{Kind: meta.OpCreate, Parent: tree, Name: strconv.Itoa(d + 1), Mode: syscall.S_IFDIR | 0o755})
	}
	for _, d := range f.do(dirs) {
		for i := range dirFiles {
			name := strconv.Itoa(i) + ".o"
			if i == 0 {
				name = "x.c"
			}
			creates = append(creates, meta.Op{Kind: meta.OpCreate, Parent: d.Ino, Name: name, Mode: syscall.S_IFREG | 0o644})
		}
	}
	var blocks []segment.Block
	var name *ids.BlockName
	for i, file := range f.do(creates) {
		if i%blockFiles == 0 {
			data := make([]byte, blockFiles*fileBytes)
			if f.blocks++; f.blocks%sparseEvery == 0 {
				data = make([]byte, 4*len(data))
			}
			rand.Read(data)
			name = new(block.NameOf(f.key, data))
			blocks = append(blocks, segment.Block{Name: *name, Data: data})
		}
		writes = append(writes, meta.Op{Kind: meta.OpWrite, Ino: file.Ino, Size: fileBytes,
			Extents: []meta.Extent{{Len: fileBytes, Block: name, From: uint32(i % blockFiles * fileBytes)}}})
	}
	f.err = errors.Join(f.err, f.store.PutBatch(blocks))
	f.do(writes)
}

// do returns a result for each operation, also after a failure.
func (f *filler) do(ops []meta.Op) []meta.Result {
	f.command.Seq++
	f.command.Acked, f.command.Ops, f.command.Brief = f.command.Seq, ops, true
	results := f.propose(f.command).Ops
	for _, r := range results {
		if r.Err != 0 && f.err == nil {
			f.err = fmt.Errorf("%v: %s", errs.Class(r.Err), r.Why)
		}
	}
	if f.err != nil {
		return make([]meta.Result, len(ops))
	}
	return results
}

func (f *filler) propose(c meta.Command) *meta.Results {
	if f.err != nil {
		return &meta.Results{}
	}
	c.Rules = meta.Rules
	result, _, err := f.group.Propose(context.Background(), wire.MustMarshal(c))
	if f.err = err; err != nil {
		return &meta.Results{}
	}
	r := result.(*meta.Results)
	if r.Err != 0 {
		f.err = fmt.Errorf("%v: %s", errs.Class(r.Err), r.Why)
	}
	return r
}
