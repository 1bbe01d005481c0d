package inspect

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/migrate/tmpfiles"
	"github.com/unum-os/unum/internal/sys/procinfo"
)

// A job that keeps its first node's files (jobstate.Kept) reopens the very same files over the network. Their contents
// need no copy and no comparison. But their device and inode numbers change, and whatever the kernel keeps for a file,
// such as a lock, a watch or the other end of a pipe, stays behind. This file finds the jobs that would notice.

// keeps reports whether a path outside the shared file system leads to the same file after the move.
func (s *Survey) keeps(path string) bool {
	return s.Kept != nil && (!jobapi.IsOwn(path) || s.Kept.InArea(path))
}

// debuggerPipe is a named pipe that Open MPI's mpirun keeps open in case a debugger wants to attach.
const debuggerPipe = "debugger_attach_fifo"

// kept judges a named file for which keeps holds.
func (s *surveyor) kept(p *process, fd int, f *File, has string) error {
	f.Place, f.Kept = Machine, true
	switch format := f.Mode & unix.S_IFMT; {
	case s.images != 0:
	case format == unix.S_IFIFO && filepath.Base(string(f.Path)) != debuggerPipe:
		return cannot("%s, a named pipe, which does not work between nodes", has)
	case fd >= 0 && locks(p, fd):
		return cannot("%s and locked, and a lock on a local file would be lost", has)
	case format == unix.S_IFREG && f.Write && f.isDatabase():
		return cannot("%s, an SQLite database, and SQLite stops writing to a file whose inode number has changed; keep it in the shared file system", has)
	case format == unix.S_IFDIR && fd >= 0:
		s.Tied = has + ", a local directory, and programs such as find and tar skip files when its device number changes"
	case fd > 2 && p.program() == "tail": // it uses no inotify if the file is another node's already
		s.Tied = has + ", a local file, and tail -F prints a file again when its inode number changes"
	}
	return nil
}

// checkWatches refuses an inotify watch outside the shared file system. After a move it would miss the first node's events.
func (s *surveyor) checkWatches(watches []watch, has string) error {
	if slices.ContainsFunc(watches, func(w watch) bool { return w.device != s.tree }) {
		return cannot("%s that watches a local file, and inotify does not work between nodes", has)
	}
	return nil
}

// CheckPrivileges refuses a job of an ordinary user in which a set-ID program runs. The first node serves its files
// with the permissions of one user and one primary group.
func (s *Survey) CheckPrivileges(uid, gid uint32) error {
	if uid == 0 {
		return nil
	}
	if p, kind, id := s.otherUser(uid, gid); p != nil {
		return cannot("a process runs as %s %s, and would have only the job's own permissions for this node's files (%v)", kind, id, p)
	}
	return nil
}

// Settle makes a frozen job's writes to the files that it keeps visible to other nodes, and records the files'
// current sizes and times. remote says that the job is not on its first node.
func (s *Survey) Settle(remote bool) error {
	for i := range s.Files {
		f := &s.Files[i]
		if !f.Kept || f.Mode&unix.S_IFMT != unix.S_IFREG {
			continue
		}
		if f.Write && (remote && f.Mapped || s.Kept.InMount(string(f.Path))) { // only these are cached
			if err := f.sync(); err != nil {
				return errs.Wrap(err, "write", string(f.Path))
			}
		}
		fd, st, err := pin(f.Via, 0)
		if err != nil {
			return errs.Wrap(err, "examine", string(f.Path))
		}
		unix.Close(fd)
		f.Size, f.Modified = int64(st.Size), modified(st)
	}
	return nil
}

func (f *File) sync() error {
	file, err := os.Open(f.Via)
	if err != nil {
		return err
	}
	return errors.Join(file.Sync(), file.Close())
}

func modified(st *unix.Statx_t) int64 { return st.Mtime.Sec*1e9 + int64(st.Mtime.Nsec) }

// isUnchanged reports whether st describes a kept file as Settle has found it.
func (f *File) isUnchanged(st *unix.Statx_t) bool {
	return int64(st.Size) == f.Size && (f.Write || modified(st) == f.Modified)
}

// mapping is a line of /proc/PID/maps that describes a shared mapping.
type mapping struct {
	device, inode string
	path          string
	writable      bool
}

func parseSharedMappings(maps string) (list []mapping) {
	for line := range strings.Lines(maps) {
		if f := strings.SplitN(line, " ", 6); len(f) == 6 && strings.HasSuffix(f[1], "s") {
			list = append(list, mapping{f[3], f[4], strings.TrimSpace(f[5]), strings.Contains(f[1], "w")})
		}
	}
	return list
}

// mayShareMemory reports whether a mapping is likely to be a way of talking to other processes. Most programs map some
// read-only file of the C library, and that alone is not worth a search of all processes.
func (m *mapping) mayShareMemory() bool {
	return strings.HasPrefix(m.path, "/") && !hasPrefix(m.path, plainMemory...) && (m.writable || tmpfiles.Has(m.path))
}

// searchLimit bounds the search of all processes' mappings. A process that hangs in a page fault can block it for ever.
const searchLimit = 3 * time.Second

// maxSearches bounds the searches that are in progress or blocked.
const maxSearches = 4

var searches = make(chan struct{}, maxSearches)

// checkSharedMemory refuses a job that shares the pages of a local file with a process outside it.
func (s *surveyor) checkSharedMemory() error {
	if len(s.mappings) == 0 {
		return nil
	}
	late, result := time.After(searchLimit), make(chan error, 1)
	select {
	case searches <- struct{}{}:
		go func(own []mapping, job string) {
			result <- findSharer(own, job)
			<-searches
		}(s.mappings, s.spaces["pid"])
		select {
		case err := <-result:
			return err
		case <-late:
		}
	case <-late:
	}
	return errs.E(errs.Busy, "", "", "it has %s mapped, and the search for other processes that map this file has timed out", s.mappings[0].path)
}

// findSharer searches the processes outside the PID namespace job.
func findSharer(own []mapping, job string) error {
	pids, err := procinfo.Pids()
	for _, pid := range pids {
		if procinfo.Namespace(pid, "pid") == job {
			continue
		}
		maps, _ := os.ReadFile("/proc/" + strconv.Itoa(pid) + "/maps") // it may have exited
		for _, theirs := range parseSharedMappings(string(maps)) {
			if i := slices.IndexFunc(own, func(m mapping) bool {
				return m.device == theirs.device && m.inode == theirs.inode && (m.writable || theirs.writable)
			}); i >= 0 {
				return cannot("it shares memory through %s with a process outside the job", own[i].path)
			}
		}
	}
	return err
}
