package held

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/errs"
	"github.com/unum-os/unum/internal/heir"
	"github.com/unum-os/unum/internal/ids"
	"github.com/unum-os/unum/internal/proc/jobapi"
	"github.com/unum-os/unum/internal/proc/scratch"
	"github.com/unum-os/unum/internal/procinfo"
)

// Place says how a file comes to another node.
type Place uint8

// The places. The numbers travel between nodes.
const (
	Tree    Place = iota + 1 // it is there: the same inode
	Copied                   // it is of /tmp or the like, or has no name
	Machine                  // each machine has its own, and they must be alike
	Kernel                   // the kernel there makes one: /proc, /sys, /dev/null
)

// File is a file or directory that some process has open, has mapped, or works in.
type File struct {
	Path     []byte `cbor:"1,keyasint"`
	Place    Place  `cbor:"2,keyasint"`
	Nameless bool   `cbor:"3,keyasint,omitempty"` // it was removed
	Write    bool   `cbor:"4,keyasint,omitempty"`
	Ino      uint64 `cbor:"5,keyasint"`
	Mount    uint64 `cbor:"6,keyasint"`
	Mode     uint32 `cbor:"7,keyasint"`
	UID      uint32 `cbor:"8,keyasint,omitempty"`
	GID      uint32 `cbor:"9,keyasint,omitempty"`
	Size     int64  `cbor:"10,keyasint,omitempty"`
	Sum      []byte `cbor:"11,keyasint,omitempty"` // of the contents of a Machine's file, after Sums.Add
	Device   uint64 `cbor:"12,keyasint"`
	Read     bool   `cbor:"13,keyasint,omitempty"` // it is open for reading, or mapped
	Mapped   bool   `cbor:"14,keyasint,omitempty"`

	Via     string `cbor:"-"` // a link in /proc that leads to it
	version version
}

// Survey is what a job holds.
type Survey struct {
	Files   []File   `cbor:"1,keyasint"`
	Sockets [][]byte `cbor:"2,keyasint,omitempty"` // the paths of those that have one
	PIDs    []int    `cbor:"3,keyasint"`           // in the job's namespace, zombies too; the program's first
	Groups  []string `cbor:"4,keyasint,omitempty"` // its control groups: lines of /proc/PID/cgroup
	Memory  int64    `cbor:"5,keyasint"`           // bytes that are in no file

	Terminal string `cbor:"6,keyasint,omitempty"` // its path

	// What means something on this node only.
	Here map[int]int       `cbor:"-"` // the processes' numbers on the node, by PIDs
	Open []heir.Descriptor `cbor:"-"` // of files in the tree
	// Tied says why the job may miss this machine although it can move; "": nothing shows that.
	Tied string `cbor:"-"`
}

// Job says where to look.
type Job struct {
	Shim    int    // process 1 of its namespace, by its number on the node
	Program int    // in the namespace; 0: the eldest child of the shim
	Not     int    // a child of the shim that is not the job's, by its number in the namespace
	Tree    string // where the tree is mounted; "": nowhere
	// Shares says that it can have the same files at another node, but for those in jobapi.Own.
	Shares bool
	// Rooted says that it has them wherever it runs: they do not tie it.
	Rooted bool

	// Images is set while a restore is not complete: the device of its images, of which the
	// processes still hold something.
	Images uint64
}

func cannot(format string, args ...any) error {
	return errs.E(errs.NotSupported, "", "", format, args...)
}

// surveyor takes one survey.
type surveyor struct {
	Survey
	treePath  string
	images    uint64
	shares    bool
	tree      uint64            // its device
	mounts    map[uint64]bool   // of the job
	spaces    map[string]string // the namespaces that each process is to be in
	seen      map[fileKey]int   // in Files
	sockets   sockets
	terminals terminals
}

type fileKey struct {
	path       string
	mount, ino uint64
}

// process is one that is looked at.
type process struct {
	pid, inner int
	status     procinfo.Status
}

func (p *process) path(name string) string { return "/proc/" + strconv.Itoa(p.pid) + "/" + name }

func (p *process) String() string {
	return fmt.Sprintf("pid %d, %s", p.inner, strings.Join(p.status.Words("Name"), " "))
}

// children returns those of a process, of each thread the eldest first.
func children(pid int) (ps []*process) {
	for _, child := range procinfo.Children(pid) {
		if status := procinfo.StatusOf(child); status != "" {
			ps = append(ps, &process{child, status.Inner(), status})
		}
	}
	return ps
}

// Take surveys a job. still says that CRIU holds its processes.
func Take(j Job, still bool) (*Survey, error) {
	roots := slices.DeleteFunc(children(j.Shim), func(p *process) bool { return p.inner == j.Not })
	i := slices.IndexFunc(roots, func(p *process) bool { return p.inner == j.Program || j.Program == 0 })
	if i < 0 || roots[i].zombie() {
		return nil, errs.E(errs.NotFound, "", "", "it is ending")
	}
	for k, p := range roots {
		if k != i && !p.zombie() {
			return nil, cannot("a process has outlived its parent and is no longer below the program (%v)", p)
		}
	}
	s := &surveyor{images: j.Images, shares: j.Shares, Survey: Survey{Here: map[int]int{}}, seen: map[fileKey]int{}}
	if err := s.surroundings(j, roots[i]); err != nil {
		return nil, err
	}
	for ps := roots[i : i+1]; len(ps) > 0; ps = ps[1:] {
		p := ps[0]
		s.PIDs, s.Here[p.inner] = append(s.PIDs, p.inner), p.pid
		if !still && p.status.Number("TracerPid", 0) != 0 {
			return nil, cannot("a process is being traced (%v)", p)
		}
		if !p.zombie() {
			if err := s.process(p); err != nil && (still || errs.Has(err, errs.NotSupported)) { // else it has just ended
				return nil, err
			}
		}
		ps = append(ps, children(p.pid)...)
	}
	if j.Rooted {
		s.Tied = ""
	}
	if err := s.sockets.judge(&s.Survey, still); err != nil {
		return nil, err
	}
	s.Terminal = Terminal(j.Shim)
	if err := s.terminals.judge(s.Terminal); err != nil {
		return nil, err
	}
	return &s.Survey, nil
}

func (p *process) zombie() bool { return slices.Contains(p.status.Words("State"), "Z") }

// surroundings notes what the shim has given the program.
func (s *surveyor) surroundings(j Job, program *process) error {
	if st, err := look(j.Tree); j.Tree != "" && err == nil {
		s.tree, s.treePath = device(st), j.Tree
	}
	shim := &process{pid: j.Shim}
	s.spaces = map[string]string{}
	for _, ns := range []string{"pid", "net", "user", "uts", "cgroup"} {
		s.spaces[ns], _ = os.Readlink(shim.path("ns/" + ns))
	}
	for _, ns := range []string{"ipc", "time"} { // CRIU makes them anew
		s.spaces[ns], _ = os.Readlink(program.path("ns/" + ns))
	}
	mnt, _ := os.Readlink(program.path("ns/mnt"))
	threads, _ := filepath.Glob(shim.path("task/*/ns/mnt"))
	if slices.ContainsFunc(threads, func(t string) bool { its, _ := os.Readlink(t); return its == mnt }) {
		s.spaces["mnt"] = mnt
	} else {
		s.spaces["mnt"] = "the shim's"
	}
	groups, _ := os.ReadFile(shim.path("cgroup"))
	s.Groups = strings.Fields(string(groups))
	b, err := os.ReadFile(program.path("mountinfo"))
	if err != nil {
		return errs.E(errs.NotFound, "", "", "it is ending")
	}
	s.mounts = map[uint64]bool{}
	for line := range strings.Lines(string(b)) {
		id, _, _ := strings.Cut(line, " ")
		n, _ := strconv.ParseUint(id, 10, 64)
		s.mounts[n] = true
	}
	return nil
}

func (s *surveyor) process(p *process) error {
	for ns, want := range s.spaces {
		if its, err := os.Readlink(p.path("ns/" + ns)); err == nil && its != want {
			return cannot("a process is in a container or sandbox: it has a %s namespace of its own (%v)", ns, p)
		}
	}
	if root, err := os.Readlink(p.path("root")); err == nil && root != "/" {
		return cannot("a process has %s for its root (%v)", root, p)
	}
	s.Memory += int64(p.status.Number("RssAnon", 0)+p.status.Number("RssShmem", 0)+p.status.Number("VmSwap", 0)) << 10
	s.Open = append(s.Open, heir.Descriptor{PID: p.pid, FD: -1}) // a mapping can hold a lock too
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
	case kind == "pipe", kind == "socket" && s.images != 0, kind == "anon_inode" && slices.Contains(plainInodes, what):
		return nil
	case kind == "socket" && fd >= 0:
		return s.sockets.add(p, fd, s.spaces["pid"])
	case kind == "anon_inode":
		return cannot("%s", has("an "+what))
	case !strings.HasPrefix(path, "/"):
		return cannot("%s", has(path))
	}
	st, err := look(via)
	if err != nil {
		return err
	}
	f := File{Device: device(st), Ino: st.Ino, Mount: st.Mnt_id, Mode: uint32(st.Mode), UID: st.Uid, GID: st.Gid, Size: int64(st.Size), Via: via, version: versionOf(st)}
	inTree := device(st) == s.tree
	path, f.Nameless = strings.CutSuffix(path, " (deleted)")
	f.Path = []byte(path)
	f.Read, f.Write = access(p, link, fd)
	f.Mapped = fd < 0 && link != "cwd"
	format := st.Mode & unix.S_IFMT
	switch {
	case f.Nameless && !s.mounts[f.Mount] && hasPrefix(path, plainMemory...):
		return nil
	case s.images != 0 && (f.Device == s.images || path == "/" && !s.mounts[f.Mount]): // CRIU's log, and its /proc
		return nil
	case hasPrefix(path, "/proc/", "/sys/") && slices.Contains(byOpener, filepath.Base(path)):
		return cannot("%s, which would show it what only root may see", has(path))
	case format == unix.S_IFCHR && (slices.Contains(plainDevices, path) || hasPrefix(path, "/dev/pts/")), hasPrefix(path+"/", "/proc/", "/sys/"):
		f.Place, f.Nameless = Kernel, false
		s.terminals.add(p, fd, path, has(path))
	case format == unix.S_IFCHR, format == unix.S_IFBLK, inTree && hasPrefix(path+"/", s.treePath+"/@/"):
		return cannot("%s", has(path))
	case f.Nameless && format != unix.S_IFREG:
		return cannot("%s, which was removed", has(path))
	case inTree && format != unix.S_IFIFO:
		f.Place = Tree
		if fd >= 0 {
			s.Open = append(s.Open, heir.Descriptor{PID: p.pid, FD: fd, Ino: ids.Inode(f.Ino)})
		}
	case f.Nameless, !inTree && scratch.Has(path):
		f.Place = Copied
	case format == unix.S_IFIFO:
		return cannot("%s, a named pipe: its other end would stay here", has(path))
	case f.Write && (!s.shares || f.Mapped || jobapi.IsOwn(path)):
		return cannot("%s for writing, and that file is this machine's own", has(path))
	case s.shares && !jobapi.IsOwn(path) && fd >= 0 && locks(p, fd):
		return cannot("%s and locked, and that file is this machine's own", has(path))
	default:
		f.Place = Machine
		if f.Write {
			s.Tied = has(path) + " for writing, and that file is this machine's own"
		}
		if link == "cwd" && path != "/" {
			s.Tied = has(path) + ", which is this machine's own"
		}
	}
	if !f.Nameless && !s.mounts[f.Mount] && !hasPrefix(path, "/dev/pts/") {
		return cannot("%s, which was opened outside the job", has(path))
	}
	key := fileKey{path, f.Mount, f.Ino}
	if i, ok := s.seen[key]; ok {
		s.Files[i].Read = s.Files[i].Read || f.Read
		s.Files[i].Write = s.Files[i].Write || f.Write
		s.Files[i].Mapped = s.Files[i].Mapped || f.Mapped
		return nil
	}
	s.seen[key] = len(s.Files)
	s.Files = append(s.Files, f)
	return nil
}

// locks reports whether the kernel here has a lock of a descriptor.
func locks(p *process, fd int) bool {
	b, _ := os.ReadFile(p.path("fdinfo/" + strconv.Itoa(fd)))
	return strings.Contains(string(b), "\nlock:")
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

// Scratch returns the paths in /tmp and the like that the job needs as they are.
func (s *Survey) Scratch() (paths []string) {
	for _, f := range s.Files {
		if f.Place == Copied && !f.Nameless {
			paths = append(paths, string(f.Path))
		}
	}
	for _, path := range s.Sockets {
		paths = append(paths, filepath.Dir(string(path)))
	}
	return paths
}

// Regroup returns the path that a file of the job's control groups has where those are others;
// any other path as it is. Programs keep them open, to see what they may use.
func (s *Survey) Regroup(path string, groups []string) string {
	const base = "/sys/fs/cgroup"
	dir, name := filepath.Split(path)
	for _, was := range s.Groups {
		old := strings.SplitN(was, ":", 3)
		for _, is := range groups {
			now := strings.SplitN(is, ":", 3)
			if len(old) < 3 || len(now) < 3 || old[1] != now[1] {
				continue
			}
			if mount := filepath.Join(base, old[1]); filepath.Clean(dir) == filepath.Join(mount, old[2]) {
				return filepath.Join(mount, now[2], name)
			}
		}
	}
	return path
}

// Same returns nil if restored processes hold no other files than those that were dumped, and
// that Sums.Alike has seen here, and none for more than before. CRIU opens them as root and by
// name, and a name may have been given to another file meanwhile, or to a link that leads anywhere.
func (s *Survey) Same(dumped *Survey) error {
	was := map[string][]*File{}
	for i := range dumped.Files {
		f := &dumped.Files[i]
		name := f.name()
		if f.Place == Kernel {
			name = dumped.Regroup(name, s.Groups)
		}
		was[name] = append(was[name], f)
	}
	for _, f := range s.Files {
		// Terminals have other numbers here; Take has seen that they are the job's.
		free := f.Place == Kernel && (slices.Contains(plainDevices, f.name()) || hasPrefix(f.name(), "/dev/pts/"))
		if !free && !slices.ContainsFunc(was[f.name()], f.standsFor) {
			return errs.E(errs.Busy, "", "", "%s has just been replaced", f.Path)
		}
	}
	return nil
}

// standsFor reports whether a restored file is a dumped one of its name.
func (f *File) standsFor(o *File) bool {
	if o.Place != f.Place || f.Read && !o.Read || f.Write && !o.Write {
		return false
	}
	switch f.Place {
	case Tree:
		return o.Ino == f.Ino
	case Machine:
		return o.version == f.version || f.name() == "/"
	}
	return true
}

// name is what a file is known by on both nodes.
func (f *File) name() string {
	if f.Nameless {
		return ""
	}
	return string(f.Path)
}
