package criu

import (
	"cmp"
	"errors"
	"path/filepath"

	"github.com/checkpoint-restore/go-criu/v8/crit/images/fdinfo"
	"github.com/checkpoint-restore/go-criu/v8/crit/images/memfd"
	"github.com/checkpoint-restore/go-criu/v8/crit/images/mm"
)

// ReplaceExecutable lets CRIU restore the processes that were executed from a memfd with the given name. CRIU restores
// their mappings, but needs a regular file for /proc/PID/exe. They get that of another process of the job, so the program
// must not use the link.
func (im *Images) ReplaceExecutable(name string) error {
	inodes, files := map[uint64]bool{}, map[uint32]*fdinfo.FileEntry{}
	e, _ := im.open("memfd.img")
	for inode := new(memfd.MemfdInodeEntry); e.next(inode); {
		if inode.GetName() == name {
			inodes[inode.GetInodeId()] = true
		}
	}
	if e.err != nil || len(inodes) == 0 {
		return e.err
	}
	e, _ = im.open("files.img")
	for f := new(fdinfo.FileEntry); e.next(f); f = new(fdinfo.FileEntry) {
		files[f.GetId()] = f
	}
	paths, err := filepath.Glob(im.Path("mm-*.img"))
	err = errors.Join(err, e.err)
	var regular uint32
	var rewrites []func() error
	for _, path := range paths {
		image, m := filepath.Base(path), new(mm.MmEntry)
		e, head := im.open(image)
		if !e.next(m) {
			err = errors.Join(err, e.err)
		} else if exe := files[m.GetExeFileId()]; exe.GetReg() != nil {
			regular = cmp.Or(regular, exe.GetId())
		} else if exe.GetMemfd() != nil && inodes[uint64(exe.GetMemfd().GetInodeId())] {
			m.ExeFileId = &regular
			rewrites = append(rewrites, func() error { return im.write(image, head, m) })
		}
	}
	for i := 0; i < len(rewrites) && regular != 0 && err == nil; i++ {
		err = rewrites[i]()
	}
	return err
}
