package inspect

import (
	"encoding/binary"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
)

// maxRobust is how many entries of a robust list the kernel follows.
const maxRobust = 2048

// CheckRobustMutexes refuses a frozen job that holds or awaits a robust mutex in a file that both of its copies map.
// One copy is always killed. The kernel then marks that mutex as abandoned, because the threads have the same IDs in both.
func (s *Survey) CheckRobustMutexes() error {
	common := slices.DeleteFunc(slices.Clone(s.Files), func(f File) bool { return !f.Mapped || !f.Write || f.Place == Copied })
	if len(common) == 0 {
		return nil
	}
	for _, pid := range s.PIDs {
		if p := processOf(s.Here[pid]); !p.zombie() {
			if err := p.checkRobustMutexes(common); err != nil {
				return err
			}
		}
	}
	return nil
}

// fileRange is a shared mapping of a file.
type fileRange struct {
	start, end uint64
	path       []byte
}

// rangesOf returns the shared mappings that a process has of those files.
func (p *process) rangesOf(files []File) (ranges []fileRange) {
	for line := range strings.Lines(p.read("maps")) {
		var r fileRange
		var perms string
		if fmt.Sscanf(line, "%x-%x %s", &r.start, &r.end, &perms); !strings.HasSuffix(perms, "s") {
			continue
		}
		st, err := look(p.path(fmt.Sprintf("map_files/%x-%x", r.start, r.end)))
		if i := slices.IndexFunc(files, func(f File) bool { return f.Device == device(st) && f.Ino == st.Ino }); err == nil && i >= 0 {
			r.path = files[i].Path
			ranges = append(ranges, r)
		}
	}
	return ranges
}

func (p *process) checkRobustMutexes(files []File) error {
	ranges := p.rangesOf(files)
	if len(ranges) == 0 {
		return nil
	}
	mem, err := os.Open(p.path("mem"))
	if err != nil {
		return err
	}
	defer mem.Close()
	for _, t := range p.threads() {
		var head, size uint64
		if _, _, errno := unix.Syscall(unix.SYS_GET_ROBUST_LIST, uintptr(t.pid), uintptr(unsafe.Pointer(&head)), uintptr(unsafe.Pointer(&size))); errno != 0 {
			return errs.Wrap(errno, "read the robust futex list of", t.String())
		}
		if path := findRobustFutex(mem, head, ranges); path != nil {
			return errs.E(errs.Busy, "", "", "it holds or awaits a robust mutex in %s (%v), which a move would mark as abandoned; try again", path, t)
		}
	}
	return nil
}

// findRobustFutex returns the file of the first of the ranges that has a futex of the list at head, or nil. Like the kernel, it stops
// where the list is unreadable.
func findRobustFutex(mem io.ReaderAt, head uint64, ranges []fileRange) []byte {
	var list struct{ First, FutexOffset, Pending uint64 }
	read := func(at uint64, to any) bool {
		b := make([]byte, binary.Size(to))
		n, _ := mem.ReadAt(b, int64(at))
		_, err := binary.Decode(b[:n], binary.NativeEndian, to)
		return err == nil
	}
	const priorityInheritance = 1 // a flag in the address of an entry
	fileOf := func(entry uint64) []byte {
		futex := entry&^priorityInheritance + list.FutexOffset
		if i := slices.IndexFunc(ranges, func(r fileRange) bool { return r.start <= futex && futex < r.end }); i >= 0 {
			return ranges[i].path
		}
		return nil
	}
	if head == 0 || !read(head, &list) {
		return nil
	}
	for entry, n := list.First, 0; entry != head && n < maxRobust; n++ {
		if path := fileOf(entry); path != nil {
			return path
		}
		if !read(entry&^priorityInheritance, &entry) {
			break
		}
	}
	return fileOf(list.Pending)
}
