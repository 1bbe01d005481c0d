package inspect

import (
	"bytes"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/job/migrate/tmpfiles"
	"github.com/unum-os/unum/internal/sys/procinfo"
)

// A file outside the shared file system is another inode after a move, and its directory has
// another order. This file finds the jobs that would notice.

// Descriptor names one by the process's PID in the job.
type Descriptor struct {
	PID int `cbor:"1,keyasint"`
	FD  int `cbor:"2,keyasint"`
}

// outside judges a file that is not in the shared file system, and has that many names.
func (s *surveyor) outside(p *process, fd int, f *File, names uint32, has func(string) string) error {
	switch format := f.Mode & unix.S_IFMT; {
	case f.Nameless && names > 0:
		return s.relink(p, f, has)
	case f.Nameless || fd < 0:
	case format == unix.S_IFDIR:
		return s.listing(p, fd, f, has(string(f.Path)))
	case format == unix.S_IFREG && f.Place == Copied:
		return s.copied(p, fd, f, has(string(f.Path)))
	}
	return nil
}

// links finds the remaining names of files that were opened under a name that is now removed.
type links map[string]map[inode]string // by directory

type inode struct{ dev, ino uint64 }

// find returns a name of the file in a directory, as the process sees that; "" if it has none there.
func (ls *links) find(p *process, dir string, f *File) string {
	if *ls == nil {
		*ls = links{}
	}
	names, known := (*ls)[dir]
	if !known {
		names = map[inode]string{}
		entries, _ := os.ReadDir(p.path("root" + dir))
		for _, e := range entries {
			path := filepath.Join(dir, e.Name())
			if !e.Type().IsRegular() {
				continue
			}
			if st, err := look(p.path("root" + path)); err == nil {
				names[inode{device(st), st.Ino}] = path
			}
		}
		(*ls)[dir] = names
	}
	return names[inode{f.Device, f.Ino}]
}

// relink gives a file whose name was removed the name that it still has. sem_open creates every
// semaphore that way. A nameless copy would be a second file beside the named one.
func (s *surveyor) relink(p *process, f *File, has func(string) string) error {
	path := string(f.Path)
	if !tmpfiles.Has(path) {
		if f.Write {
			return cannot("%s for writing, which now has another name on this machine", has(path))
		}
		return nil
	}
	name := s.links.find(p, filepath.Dir(path), f)
	if name != "" {
		if f.Path, f.Nameless, f.Relinked = []byte(name), false, true; s.keeps(name) {
			f.Place, f.Kept = Machine, true
		}
		return nil
	}
	if st, err := look(f.Via); err != nil || st.Nlink == 0 { // the job has just removed that name too
		return err
	}
	return cannot("%s, which was removed there and has a name in another directory", has(path))
}

// Relinked returns the files that CRIU must open by another name than the one it sees.
func (s *Survey) Relinked() []File {
	return slices.DeleteFunc(slices.Clone(s.Files), func(f File) bool { return !f.Relinked })
}

// sqliteMagic begins every SQLite database that is not empty.
const sqliteMagic = "SQLite format 3\x00"

// isDatabase reports whether a copied file is an SQLite database. An empty one shows only by its name.
func (f *File) isDatabase() bool {
	if f.Size == 0 {
		return f.Read && slices.Contains([]string{".db", ".db3", ".sqlite", ".sqlite3"}, filepath.Ext(string(f.Path)))
	}
	file, err := f.reopen()
	if err != nil {
		return false
	}
	defer file.Close()
	head := make([]byte, len(sqliteMagic))
	file.ReadAt(head, 0)
	return bytes.Equal(head, []byte(sqliteMagic))
}

// reopen opens the file for reading, unless its link leads to another one by now.
func (f *File) reopen() (*os.File, error) {
	at, st, err := pin(f.Via, 0)
	if err != nil {
		return nil, err
	}
	defer unix.Close(at)
	if device(st) != f.Device || st.Ino != f.Ino {
		return nil, os.ErrNotExist
	}
	return os.OpenFile("/proc/self/fd/"+strconv.Itoa(at), os.O_RDONLY|unix.O_NOATIME|unix.O_NONBLOCK, 0)
}

// firstScriptFD is the lowest descriptor on which a shell keeps its script.
const firstScriptFD = 10

// program returns the name of the file that the process executes.
func (p *process) program() string {
	exe, _ := os.Readlink(p.path("exe"))
	return filepath.Base(exe)
}

func (p *process) isShell() bool {
	return slices.Contains([]string{"sh", "bash", "dash", "zsh", "ksh"}, p.program())
}

// IsJVMCounters reports whether it is the file of performance counters that a JVM locks, and no other process wants.
func (f *File) IsJVMCounters() bool {
	return strings.HasPrefix(filepath.Base(filepath.Dir(string(f.Path))), "hsperfdata_")
}

// copied judges a descriptor of a named regular file in /tmp or /dev/shm.
func (s *surveyor) copied(p *process, fd int, f *File, has string) error {
	switch {
	case f.Write && f.isDatabase():
		return cannot("%s, an SQLite database, and SQLite refuses to write to a copy; keep it in the shared file system", has)
	case s.layer == "" && locks(p, fd) && !f.IsJVMCounters():
		s.Risks.Add(has + " and locked, and a lock on the copy does not exclude programs that use the original")
	case f.Read && !f.Write && fd != 0 && (fd < firstScriptFD || !p.isShell()):
		s.readers = append(s.readers, reader{fileKey{string(f.Path), f.Mount, f.Ino}, has})
	}
	return nil
}

// reader is a descriptor through which the job reads a file that is copied.
type reader struct {
	file fileKey
	has  string
}

// judgeCopies warns of a reader that may take the copy for another file. A program that has mapped the file, as NumPy
// does with an array, only keeps the descriptor along with the mapping.
func (s *surveyor) judgeCopies() {
	for _, r := range s.readers {
		if i, ok := s.seen[r.file]; ok && !s.Files[i].Mapped {
			s.Risks.Copied = clip(r.has + " for reading; on the new node it reads an identical copy, but a few programs, such as tar and tail -F, take the copy for a replaced file")
		}
	}
}

// listing judges a descriptor of a directory outside the shared file system. A position in it means
// nothing in another directory, so only its start and its end are carried.
func (s *surveyor) listing(p *process, fd int, f *File, has string) error {
	info, err := os.ReadFile(p.path("fdinfo/" + strconv.Itoa(fd)))
	at := int64(procinfo.Status(info).Number("pos", 0))
	if err != nil || at == 0 {
		return err
	}
	dir, err := f.reopen()
	if err != nil {
		return err
	}
	defer dir.Close()
	if _, err := unix.Seek(int(dir.Fd()), at, unix.SEEK_SET); err == nil {
		if n, err := unix.Getdents(int(dir.Fd()), make([]byte, 512)); err == nil && n == 0 {
			s.Listed = append(s.Listed, Descriptor{p.inner, fd})
			return nil
		}
	}
	return cannot("%s, a directory that it has partly read and whose order differs on another node", has)
}

// borrow returns a duplicate of a process's descriptor. The caller closes it.
func borrow(pid, fd int) (int, error) {
	pidfd, err := unix.PidfdOpen(pid, 0)
	if err != nil {
		return -1, err
	}
	defer unix.Close(pidfd)
	return unix.PidfdGetfd(pidfd, fd, 0)
}

// exhaust moves a restored descriptor to the end of its directory.
func exhaust(pid, fd int) error {
	dir, err := borrow(pid, fd)
	if err != nil {
		return err
	}
	defer unix.Close(dir)
	_, err = unix.Seek(dir, 0, unix.SEEK_SET)
	for buf, n := make([]byte, 64<<10), 1; err == nil && n > 0; {
		n, err = unix.Getdents(dir, buf)
	}
	return err
}
