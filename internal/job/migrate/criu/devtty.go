package criu

import (
	"errors"
	"fmt"

	core "github.com/checkpoint-restore/go-criu/v8/crit/images/criu-core"
	"github.com/checkpoint-restore/go-criu/v8/crit/images/fdinfo"
	"github.com/checkpoint-restore/go-criu/v8/crit/images/tty"
	"google.golang.org/protobuf/proto"

	"github.com/unum-os/unum/internal/base/errs"
)

// CRIU refuses a descriptor of /dev/tty unless its process leads the session, is in the foreground and is the first
// that has the terminal open. An interactive dash is enough to fail. So the dump leaves /dev/tty out, and the
// restore opens the terminal by its own name instead.

// devTTY is the device number of /dev/tty.
const devTTY = 5 << 8

// DevTTYKey names, for Leave, the /dev/tty of the file system with a device number.
func DevTTYKey(device uint64) string { return fmt.Sprintf("tty[%x:%x]", devTTY, device) }

// NameTerminal has a descriptor of /dev/tty restored as one of the terminal at path, which must be open too.
func (im *Images) NameTerminal(pid, fd int, path string) error {
	id, err := im.fileID(pid, fd)
	if err != nil {
		return err
	}
	e, head := im.open("files.img")
	var files []proto.Message
	terminals, named := map[uint32]*tty.TtyFileEntry{}, map[uint32]bool{}
	for f := new(fdinfo.FileEntry); e.next(f); f = new(fdinfo.FileEntry) {
		if files = append(files, f); f.GetTty() != nil {
			terminals[f.GetId()] = f.GetTty()
		} else if f.GetReg().GetName() == path {
			named[f.GetId()] = true
		}
	}
	for _, t := range terminals {
		if alias := terminals[id]; e.err == nil && alias != nil && named[t.GetRegfId()] {
			alias.TtyInfoId, alias.RegfId = t.TtyInfoId, t.RegfId
			return im.write(e.name, head, files...)
		}
	}
	return errors.Join(e.err, errs.E(errs.Corrupt, "read image", e.name, "the image lacks %s", path))
}

// fileID returns the ID in the images of the file that a descriptor refers to.
func (im *Images) fileID(pid, fd int) (uint32, error) {
	var ids core.TaskKobjIdsEntry
	e, _ := im.open(fmt.Sprintf("ids-%d.img", pid))
	if e.next(&ids) {
		e, _ = im.open(fmt.Sprintf("fdinfo-%d.img", ids.GetFilesId()))
		for d := new(fdinfo.FdinfoEntry); e.next(d); {
			if int(d.GetFd()) == fd {
				return d.GetId(), nil
			}
		}
	}
	return 0, errors.Join(e.err, errs.E(errs.Corrupt, "read image", e.name, "the image lacks descriptor %d", fd))
}
