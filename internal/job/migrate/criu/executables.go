package criu

import (
	"cmp"
	"errors"
	"maps"
	"os"
	"path/filepath"
	"slices"

	"github.com/checkpoint-restore/go-criu/v8/crit/images/fdinfo"
	"github.com/checkpoint-restore/go-criu/v8/crit/images/fown"
	"github.com/checkpoint-restore/go-criu/v8/crit/images/memfd"
	"github.com/checkpoint-restore/go-criu/v8/crit/images/mm"
	"github.com/checkpoint-restore/go-criu/v8/crit/images/regfile"
)

// ReplaceExecutable lets CRIU restore the processes that were executed from a memfd with the given name. CRIU restores
// their mappings, but needs a regular file for /proc/PID/exe. They get that of another process of the job, or else the
// shell, so the program must not use the link.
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
	if len(rewrites) > 0 && regular == 0 && err == nil {
		regular, err = im.addShell(files)
	}
	for i := 0; i < len(rewrites) && err == nil; i++ {
		err = rewrites[i]()
	}
	return err
}

// addShell adds /bin/sh to the job's files, and returns its ID.
func (im *Images) addShell(files map[uint32]*fdinfo.FileEntry) (id uint32, err error) {
	id = slices.Max(slices.Collect(maps.Keys(files))) + 1
	image, err := os.ReadFile(im.Path("files.img"))
	if err != nil {
		return 0, err
	}
	zero := new(uint32)
	shell := &regfile.RegFileEntry{Id: &id, Name: new("/bin/sh"), Flags: zero, Pos: new(uint64),
		Fown: &fown.FownEntry{Uid: zero, Euid: zero, Signum: zero, PidType: zero, Pid: zero}}
	return id, im.write("files.img", image, &fdinfo.FileEntry{Type: fdinfo.FdTypes_REG.Enum(), Id: &id, Reg: shell})
}
