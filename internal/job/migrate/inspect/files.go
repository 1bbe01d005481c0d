package inspect

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/handoff"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/sys/procinfo"
)

type fileKey struct {
	path       string
	mount, ino uint64
}

// files notes what a process has open, has mapped, works in and runs.
func (s *surveyor) files(p *process) error {
	s.Open = append(s.Open, handoff.Descriptor{PID: p.pid, FD: -1}) // a mapping can hold a lock too
	if err := s.use(p, "cwd", -1); err != nil {
		return err
	}
	for _, dir := range []string{"fd", "map_files"} {
		d, err := os.Open(p.path(dir))
		if err != nil {
			return err
		}
		names, err := d.Readdirnames(-1)
		d.Close()
		if err != nil {
			return err
		}
		for _, name := range names {
			fd, err := strconv.Atoi(name)
			if err != nil {
				fd = -1
			} else {
				s.Descriptors++
			}
			if err := s.use(p, dir+"/"+name, fd); err != nil && !os.IsNotExist(err) {
				return err
			}
		}
	}
	return s.use(p, "exe", -1)
}

// look returns what the kernel knows of a file without asking its file system.
func look(path string) (*unix.Statx_t, error) {
	var st unix.Statx_t
	return &st, unix.Statx(unix.AT_FDCWD, path, unix.AT_STATX_DONT_SYNC, unix.STATX_BASIC_STATS|unix.STATX_MNT_ID, &st)
}

// follow describes the file behind a link in /proc that has just read as path. A running process
// may have replaced the file since, for example by exec; then the file counts as gone.
func follow(link, path string) (*unix.Statx_t, error) {
	fd, err := unix.Open(link, unix.O_PATH|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, err
	}
	defer unix.Close(fd)
	pinned := "/proc/self/fd/" + strconv.Itoa(fd)
	if now, err := os.Readlink(pinned); err != nil || now != path {
		return nil, os.ErrNotExist
	}
	return look(pinned)
}

func device(st *unix.Statx_t) uint64 { return unix.Mkdev(st.Dev_major, st.Dev_minor) }

// What CRIU makes anew by itself.
var (
	plainDevices = []string{"/dev/null", "/dev/zero", "/dev/full", "/dev/random", "/dev/urandom", "/dev/tty", "/dev/ptmx"}
	plainInodes  = []string{"eventfd", "eventpoll", "signalfd", "timerfd", "inotify", "pidfd"}
	plainMemory  = []string{"/memfd:", "/dev/zero", "/SYSV", "/[aio]", "/anon_hugepage"}
)

// byOpener are files of the kernel that show more when root has opened them, as CRIU does.
var byOpener = []string{"kallsyms", "modules", "pagemap", "iomem", "ioports", "mem", "stack", "syscall", "timer_list", "config"}

func hasPrefix(s string, prefixes ...string) bool {
	return slices.ContainsFunc(prefixes, func(p string) bool { return strings.HasPrefix(s, p) })
}

// use notes what a link of a process leads to: a descriptor, or with fd -1 something else.
func (s *surveyor) use(p *process, link string, fd int) error {
	via := p.path(link)
	path, err := os.Readlink(via)
	if err != nil {
		return err
	}
	has := func(what string) string {
		switch {
		case fd >= 0:
			return fmt.Sprintf("it has %s open (pid %d, fd %d)", what, p.inner, fd)
		case link == "cwd":
			return fmt.Sprintf("it works in %s (pid %d)", what, p.inner)
		}
		return fmt.Sprintf("it has %s mapped (pid %d)", what, p.inner)
	}
	kind, what, _ := strings.Cut(path, ":")
	switch what = strings.Trim(what, "[]"); {
	case kind == "anon_inode" && what == "inotify" && s.images == 0:
		return s.inotify(p, fd, has("an inotify instance"))
	case kind == "anon_inode" && what == "pidfd" && s.images == 0:
		return s.pidfd(p, fd, has("a pidfd"))
	case kind == "pipe":
		if read, write := access(p, link, fd); read && write {
			s.twoWay[what] = true
			s.TwoWayPipes = len(s.twoWay)
		}
		return nil
	case kind == "socket" && s.images != 0, kind == "anon_inode" && slices.Contains(plainInodes, what):
		return nil
	case kind == "socket" && fd >= 0:
		if err := s.socket(p, fd); err != nil {
			return err
		}
		return s.sockets.add(p, fd, s.spaces["pid"])
	case kind == "anon_inode":
		return cannot("%s", has("an "+what))
	case !strings.HasPrefix(path, "/"):
		return cannot("%s", has(path))
	}
	st, err := follow(via, path)
	if err != nil {
		return err
	}
	f := File{Device: device(st), Ino: st.Ino, Mount: st.Mnt_id, Mode: uint32(st.Mode), UID: st.Uid, GID: st.Gid, Size: int64(st.Size), Via: via, version: versionOf(st)}
	inTree := device(st) == s.tree
	path, f.Nameless = strings.CutSuffix(path, " (deleted)")
	f.Path = []byte(path)
	f.Read, f.Write = access(p, link, fd)
	if now, err := look(via); err != nil || device(now) != f.Device || now.Ino != f.Ino {
		return os.ErrNotExist // the access mode may be that of the descriptor's next file
	}
	f.Mapped = fd < 0 && link != "cwd"
	format := st.Mode & unix.S_IFMT
	if inTree && format == unix.S_IFREG && ids.Inode(st.Ino) >= ids.Synthetic { // all versions of a mirror's file have one number
		f.Changed = st.Ctime.Sec*1e9 + int64(st.Ctime.Nsec)
	}
	switch {
	case f.Nameless && !s.mounts[f.Mount] && hasPrefix(path, plainMemory...):
		return nil
	case f.Nameless && !s.mounts[f.Mount] && path == "/secretmem":
		return cannot("%s", has("memory from memfd_secret"))
	case !s.mounts[f.Mount] && isQueue(p, fd):
		return cannot("%s", has("the POSIX message queue "+path))
	case s.images != 0 && (f.Device == s.images || path == "/" && !s.mounts[f.Mount]): // CRIU's log, and its /proc
		return nil
	case hasPrefix(path, "/proc/", "/sys/") && slices.Contains(byOpener, filepath.Base(path)):
		return cannot("%s, which would expose data that only root may read", has(path))
	case s.images == 0 && ofThread(p, path):
		return cannot("%s, which belongs to a thread that CRIU restores only after the files", has(path))
	case format == unix.S_IFCHR && (slices.Contains(plainDevices, path) || hasPrefix(path, "/dev/pts/")), hasPrefix(path+"/", "/proc/", "/sys/"):
		f.Place, f.Nameless = Kernel, false
		s.terminals.add(p, fd, path, has(path))
	case inTree && s.onDisk(path) && format == unix.S_IFREG && fd >= 0 && !f.Write && !f.Nameless && !locks(p, fd):
		f.Place, f.Changed = Disk, st.Ctime.Sec*1e9+int64(st.Ctime.Nsec)
	case format == unix.S_IFCHR, format == unix.S_IFBLK, format == unix.S_IFSOCK, format == unix.S_IFLNK && !inTree, inTree && hasPrefix(s.sharedPath(&f)+"/", s.treePath+"/@/"):
		return cannot("%s", has(path))
	case f.Nameless && format != unix.S_IFREG:
		return cannot("%s, which was removed", has(path))
	case inTree && format != unix.S_IFIFO:
		f.Place = Tree
		if fd >= 0 {
			f.Overwrites = f.Write && !appends(p, fd)
			s.Open = append(s.Open, handoff.Descriptor{PID: p.pid, FD: fd, Ino: ids.Inode(f.Ino)})
		} else if link == "exe" {
			s.Programs = append(s.Programs, ids.Inode(f.Ino))
		}
	case !f.Nameless && (f.isSSSDCache() || s.keeps(path) && format == unix.S_IFREG && f.IsJVMCounters()):
		f.Place, f.Nameless, st.Nlink = Copied, true, 0
	case !f.Nameless && !inTree && s.keeps(path):
		if err := s.kept(p, fd, &f, has(path)); err != nil {
			return err
		}
	case f.Nameless, !inTree && s.layer.Copies(path):
		f.Place = Copied
	case format == unix.S_IFIFO:
		return cannot("%s, a named pipe: its other end would stay here", has(path))
	case f.Write && (!s.shares || f.Mapped || jobapi.IsOwn(path)):
		return cannot("%s for writing, and that file is local to this machine", has(path))
	case s.shares && !jobapi.IsOwn(path) && fd >= 0 && locks(p, fd):
		return cannot("%s and locked, and that file is local to this machine", has(path))
	default:
		if f.Place = Machine; f.compared() { // an image's file is in /unum, of which the kernel may have a size that is too large
			if err := unix.Statx(unix.AT_FDCWD, via, 0, unix.STATX_BASIC_STATS, st); err != nil || device(st) != f.Device || st.Ino != f.Ino {
				return cmp.Or(err, os.ErrNotExist)
			}
			f.Size, f.version = int64(st.Size), versionOf(st)
		}
		if f.Write {
			s.LocalUse = has(path) + " for writing, and that file is local to this machine"
		}
		if link == "cwd" && path != "/" {
			s.LocalUse = has(path) + ", which is local to this machine"
		}
	}
	if s.images == 0 && (f.Place == Copied || f.Place == Machine) {
		if err := s.outside(p, fd, &f, st.Nlink, has); err != nil {
			return err
		}
		path = string(f.Path)
	}
	if !f.Nameless && !s.mounts[f.Mount] && !hasPrefix(path, "/dev/pts/") {
		return cannot("%s, which was opened outside the job", has(path))
	}
	if shared := s.sharedPath(&f); f.Place == Tree && shared != string(f.Path) {
		f.Source = []byte(shared)
	}
	key := fileKey{path, f.Mount, f.Ino}
	if i, ok := s.seen[key]; ok {
		s.Files[i].Read = s.Files[i].Read || f.Read
		s.Files[i].Write = s.Files[i].Write || f.Write
		s.Files[i].Overwrites = s.Files[i].Overwrites || f.Overwrites
		s.Files[i].Mapped = s.Files[i].Mapped || f.Mapped
		s.Files[i].Relinked = s.Files[i].Relinked || f.Relinked
		return nil
	}
	s.seen[key] = len(s.Files)
	s.Files = append(s.Files, f)
	return nil
}

// ofThread reports whether a path is in the directory in /proc of a thread other than a process's main one.
func ofThread(p *process, path string) bool {
	parts := strings.Split(path+"///", "/")
	id, err := strconv.Atoi(parts[2])
	if parts[1] != "proc" || err != nil {
		return false
	} else if parts[3] == "task" && parts[4] != "" {
		return parts[4] != parts[2]
	}
	leader := procinfo.Status(p.read("root/proc/"+parts[2]+"/status")).Number("Tgid", 0)
	return leader != 0 && leader != id
}

// onDisk reports whether a path in the shared file system leads into a node's own disk.
func (s *surveyor) onDisk(path string) bool {
	rest, ok := strings.CutPrefix(path, s.treePath+"/@/nodes/")
	_, rest, _ = strings.Cut(rest, "/")
	return ok && strings.HasPrefix(rest, "fs/")
}

// locks reports whether the kernel here has a lock of a descriptor.
func locks(p *process, fd int) bool {
	b, _ := os.ReadFile(p.path("fdinfo/" + strconv.Itoa(fd)))
	return strings.Contains(string(b), "\nlock:")
}

func appends(p *process, fd int) bool {
	words := procinfo.Status(p.read("fdinfo/" + strconv.Itoa(fd))).Words("flags")
	flags, _ := strconv.ParseUint(strings.Join(words, ""), 8, 32)
	return flags&unix.O_APPEND != 0
}

// access returns what a file was opened for, which the mode of its link tells.
func access(p *process, link string, fd int) (read, write bool) {
	if fd < 0 && !strings.HasPrefix(link, "map_files/") {
		return false, false
	}
	var st unix.Stat_t
	if unix.Lstat(p.path(link), &st) != nil {
		return false, false
	}
	return st.Mode&unix.S_IRUSR != 0, st.Mode&unix.S_IWUSR != 0
}

// sharedPath returns the path of a shared file without the job's bind mounts.
func (s *surveyor) sharedPath(f *File) string {
	if m := s.binds[f.Mount]; m != nil {
		return filepath.Join(s.treePath, m.Root, strings.TrimPrefix(string(f.Path), m.Mountpoint))
	}
	return string(f.Path)
}
