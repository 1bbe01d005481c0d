package criu

import (
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	core "github.com/checkpoint-restore/go-criu/v8/crit/images/criu-core"
	"github.com/checkpoint-restore/go-criu/v8/crit/images/fdinfo"
	filelock "github.com/checkpoint-restore/go-criu/v8/crit/images/file-lock"
	pipedata "github.com/checkpoint-restore/go-criu/v8/crit/images/pipe-data"
	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/fs/handoff"
)

// Images is a directory in memory that is mounted nowhere: nobody finds it, and it is gone
// when the last process has closed it.
type Images struct{ Dir *os.File }

const logFile = "log"

// NewImages makes an empty one.
func NewImages() (*Images, error) {
	fs, err := unix.Fsopen("tmpfs", unix.FSOPEN_CLOEXEC)
	if err != nil {
		return nil, &os.SyscallError{Syscall: "fsopen", Err: err}
	}
	defer unix.Close(fs)
	if err := errors.Join(unix.FsconfigSetString(fs, "mode", "700"), unix.FsconfigCreate(fs)); err != nil {
		return nil, &os.SyscallError{Syscall: "fsconfig", Err: err}
	}
	fd, err := unix.Fsmount(fs, unix.FSMOUNT_CLOEXEC, unix.MOUNT_ATTR_NODEV|unix.MOUNT_ATTR_NOSUID)
	if err != nil {
		return nil, &os.SyscallError{Syscall: "fsmount", Err: err}
	}
	return &Images{os.NewFile(uintptr(fd), "images")}, nil
}

// Close lets go of it.
func (im *Images) Close() { im.Dir.Close() }

// Path returns the name by which this process reaches a file in it.
func (im *Images) Path(name string) string {
	return fmt.Sprintf("/proc/self/fd/%d/%s", im.Dir.Fd(), name)
}

// Device returns that of its file system.
func (im *Images) Device() (uint64, error) {
	var st unix.Stat_t
	err := unix.Fstat(int(im.Dir.Fd()), &st)
	return st.Dev, err
}

// Names returns those of the files that a restore needs, and of those that were put beside them.
func (im *Images) Names() ([]string, error) {
	es, err := os.ReadDir(im.Path(""))
	var names []string
	for _, e := range es {
		if e.Name() != logFile {
			names = append(names, e.Name())
		}
	}
	return names, err
}

// An image is two numbers that say what it is, then entries, each behind its length.
const (
	headSize    = 8 // of those two numbers, in bytes
	commonMagic = 0x54564319
	locksMagic  = 0x54323616
)

// entries reads an image, from behind its head.
type entries struct {
	name string
	rest []byte
	err  error
}

// open returns no entries for an image that is not there: CRIU writes no empty ones.
func (im *Images) open(name string) (e *entries, head []byte) {
	b, err := os.ReadFile(im.Path(name))
	if errors.Is(err, os.ErrNotExist) {
		err = nil
	}
	e = &entries{name: name, rest: b, err: err}
	if len(b) > 0 {
		head = e.take(headSize)
	}
	return e, head
}

// take returns the next bytes; nil if there are not as many.
func (e *entries) take(n uint32) (b []byte) {
	if e.err == nil && uint64(n) > uint64(len(e.rest)) {
		e.err = errs.E(errs.Corrupt, "read image", e.name, "the image is truncated")
	}
	if e.err == nil {
		b, e.rest = e.rest[:n:n], e.rest[n:]
	}
	return b
}

// next reads an entry, unless the image is over or damaged.
func (e *entries) next(m proto.Message) bool {
	if len(e.rest) == 0 {
		return false
	}
	var b []byte
	if size := e.take(4); size != nil {
		b = e.take(binary.LittleEndian.Uint32(size))
	}
	if e.err == nil {
		if err := proto.Unmarshal(b, m); err != nil {
			e.err = errs.E(errs.Corrupt, "read image", e.name, "%w", err)
		}
	}
	return e.err == nil
}

func appendEntry(image []byte, m proto.Message) ([]byte, error) {
	b, err := proto.Marshal(m)
	return append(binary.LittleEndian.AppendUint32(image, uint32(len(b))), b...), err
}

// Unread returns what was in a pipe that the processes read.
func (im *Images) Unread(ino uint64) ([]byte, error) {
	e, _ := im.open("pipes-data.img")
	for p := new(pipedata.PipeDataEntry); e.next(p); {
		if data := e.take(p.GetBytes()); p.GetPipeId() == uint32(ino) {
			return data, e.err
		}
	}
	return nil, e.err
}

// Refile has files opened by other paths. It asks of each where it is now, and whether others
// share it: then it need not have the size and mode that it had.
func (im *Images) Refile(where func(path string) (now string, shared bool)) error {
	const name = "files.img"
	e, image := im.open(name)
	for f := new(fdinfo.FileEntry); e.next(f); {
		if r := f.GetReg(); r != nil && strings.HasPrefix(r.GetName(), "/") {
			now, shared := where(r.GetName())
			if r.Name = &now; shared {
				r.Size, r.Mode = nil, nil
			}
		}
		mend(f)
		image, e.err = appendEntry(image, f)
	}
	if e.err != nil {
		return e.err
	}
	return os.WriteFile(im.Path(name), image, 0o600)
}

// mend sets right what CRIU would restore wrongly.
func mend(f *fdinfo.FileEntry) {
	if r := f.GetReg(); r.GetExt() { // it is opened by a link in /proc
		r.Flags = new(r.GetFlags() &^ unix.O_NOFOLLOW)
	}
	// A periodic timer that is due shows no time until it is read, and would never be due again.
	if t := f.GetTfd(); t.GetTicks() > 0 && t.GetVsec() == 0 && t.GetVnsec() == 0 {
		t.Vsec, t.Vnsec = t.Isec, t.Insec
	}
}

// Regroup gives the threads other numbers for their groups.
func (im *Images) Regroup(group func(uint32) uint32) error {
	names, err := filepath.Glob(im.Path("core-*.img"))
	for _, path := range names {
		e, image := im.open(filepath.Base(path))
		for thread := new(core.CoreEntry); e.next(thread); {
			if c := thread.GetThreadCore().GetCreds(); c != nil { // a zombie has none
				for _, n := range []*uint32{c.Gid, c.Egid, c.Sgid, c.Fsgid} {
					*n = group(*n)
				}
				for i, n := range c.Groups {
					c.Groups[i] = group(n)
				}
			}
			image, e.err = appendEntry(image, thread)
		}
		if err = e.err; err == nil {
			err = os.WriteFile(path, image, 0o600)
		}
		if err != nil {
			break
		}
	}
	return err
}

// lockKinds are CRIU's numbers for them.
var lockKinds = map[handoff.Kind]uint32{handoff.Posix: 1, handoff.Flock: 2, handoff.OFD: 4}

// AddLocks has the restore take locks that CRIU has not seen, because a file system in user
// space keeps them. Their PIDs are those within the tree's namespace.
func (im *Images) AddLocks(locks []handoff.Lock) error {
	const name = "filelocks.img"
	e, _ := im.open(name)
	image := append(binary.LittleEndian.AppendUint32(binary.LittleEndian.AppendUint32(nil, commonMagic), locksMagic), e.rest...)
	for _, l := range locks {
		kind, length := uint32(unix.F_RDLCK), int64(0) // to the end
		if l.Write {
			kind = unix.F_WRLCK
		}
		if l.End < 1<<63-1 {
			length = int64(l.End - l.Start + 1)
		}
		if e.err == nil {
			image, e.err = appendEntry(image, &filelock.FileLockEntry{Flag: new(lockKinds[l.Kind]), Type: &kind,
				Pid: new(int32(l.PID)), Fd: new(int32(l.FD)), Start: new(int64(l.Start)), Len: &length})
		}
	}
	if e.err != nil {
		return e.err
	}
	return os.WriteFile(im.Path(name), image, 0o600)
}

// Run is memory of a process.
type Run struct {
	Addr, Size uint64 // in bytes
}

// Flags of an entry of a page map.
const (
	pageInherited = 1 << 0 // the pages are those of the parent process (inherited.go)
	pageLazy      = 1 << 1 // they may come later
	pagePresent   = 1 << 2 // they are in the images
)

// Lazy returns the memory of a process that a lazy dump has left out, by address.
func (im *Images) Lazy(pid int) ([]Run, error) {
	m, err := im.pageMap(pid)
	if err != nil {
		return nil, err
	}
	var runs []Run
	for _, e := range m.entries {
		if e.flags&(pageLazy|pagePresent) == pageLazy {
			runs = append(runs, e.Run)
		}
	}
	return slices.Clip(runs), nil
}

// Wiped returns the memory of a process of which a child gets zeros (MADV_WIPEONFORK).
func (im *Images) Wiped(pid int) ([]Run, error) {
	m, err := im.mappings(pid)
	var runs []Run
	for _, v := range m.GetVmas() {
		if v.GetMadv()&(1<<unix.MADV_WIPEONFORK) != 0 {
			if v.GetEnd() < v.GetStart() {
				return nil, errs.E(errs.Corrupt, "read image", "", "process %d has a mapping from %#x to %#x", pid, v.GetStart(), v.GetEnd())
			}
			runs = append(runs, Run{v.GetStart(), v.GetEnd() - v.GetStart()})
		}
	}
	return runs, err
}

// LazySocket is the name, among the images, at which a lazy restore connects. It sends for each
// process its number in four bytes, negative for a zombie, and for the others then one byte with
// their userfaultfd.
const LazySocket = "lazy-pages.socket"
