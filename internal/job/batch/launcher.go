package batch

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/rootfs/deps"
)

// Name is the argv[0] that makes the light binary the launcher.
const Name = jobstate.LauncherName

// Files is what the launcher sets up.
type Files struct {
	Paths    [3]string // for the standard descriptors; "" leaves one as it is, but stderr follows stdout
	Truncate [3]bool
	NodeFile bool // PBS_NODEFILE
}

// Wrap makes p start the launcher, unless that has nothing to do. The launcher's arguments are its flags, the three
// paths, the program's Path and the program's arguments.
func (f Files) Wrap(p *jobapi.Program) {
	if f == (Files{}) {
		return
	}
	var flags []byte
	for fd, truncate := range f.Truncate {
		if truncate {
			flags = append(flags, '0'+byte(fd))
		}
	}
	if f.NodeFile {
		flags = append(flags, 'n')
	}
	p.Argv = append([][]byte{[]byte(Name), flags, []byte(f.Paths[0]), []byte(f.Paths[1]), []byte(f.Paths[2]), p.Path}, p.Argv...)
	p.Path, p.Size = []byte("/proc/self/exe"), 0
}

// unwrap is the inverse of Wrap.
func unwrap(args []string) (f Files, p jobapi.Program, ok bool) {
	if len(args) < 7 {
		return f, p, false
	}
	for fd := range f.Paths {
		f.Paths[fd], f.Truncate[fd] = args[2+fd], strings.Contains(args[1], strconv.Itoa(fd))
	}
	f.NodeFile = strings.Contains(args[1], "n")
	return f, jobapi.Program{Path: []byte(args[5]), Argv: convert[[]byte](args[6:])}, true
}

func convert[To, From string | []byte](list []From) (out []To) {
	for _, s := range list {
		out = append(out, To(s))
	}
	return out
}

// failurePrefix begins the launcher's line in the job's log.
const failurePrefix = Name + ": "

// Failure returns the launcher's message if it has failed, given the job's exit code and the beginning of the stderr in
// its log. With lacks, the node does not have the program, and another node may.
func Failure(code int, stderr []byte) (text string, lacks bool) {
	text, ok := strings.CutPrefix(string(stderr), failurePrefix)
	lacks = code == jobapi.CodeNotFound || code == jobapi.CodeNotExecutable
	if !ok || !lacks && code != jobapi.CodeFailed {
		return "", false
	}
	return strings.TrimSuffix(text, "\n"), lacks
}

// Launch opens the job's files and executes its program. It returns an exit code only if that fails.
func Launch() int {
	log := os.Stderr
	if fd, err := unix.FcntlInt(2, unix.F_DUPFD_CLOEXEC, 3); err == nil {
		log = os.NewFile(uintptr(fd), "log")
	}
	code, err := launch()
	fmt.Fprintf(log, "%s%v\n", failurePrefix, err)
	return code
}

func launch() (code int, err error) {
	f, p, ok := unwrap(os.Args)
	if !ok {
		return jobapi.CodeFailed, errors.New("the daemon starts this internal command; do not run it directly")
	}
	p.Env = convert[[]byte](os.Environ())
	if lack := deps.Missing(&p, false); lack != nil { // before any file is changed
		return jobapi.CodeNotFound, fmt.Errorf("%s: command not found", strings.TrimSuffix(string(p.Argv[0])+": "+lack.Name, ": "))
	}
	if err := f.redirect(); err != nil {
		return jobapi.CodeFailed, err
	}
	if f.NodeFile {
		if err := addNodeFile(&p); err != nil {
			return jobapi.CodeFailed, fmt.Errorf("cannot create %s: %w", nodeFileVariable, err)
		}
	}
	if err = execute(&p); err == unix.ENOENT { // the file exists
		return jobapi.CodeNotFound, fmt.Errorf("%s: its interpreter was not found", p.Argv[0])
	}
	return jobapi.CodeNotExecutable, fmt.Errorf("%s: %w", p.Argv[0], err)
}

// redirect replaces the standard descriptors.
func (f *Files) redirect() error {
	// Package rollback recognizes the job's output files by the name of the thread that opens them.
	runtime.LockOSThread()
	if err := unix.Prctl(unix.PR_SET_NAME, uintptr(unsafe.Pointer(unsafe.StringData(Name+"\x00"))), 0, 0, 0); err != nil {
		return err
	}
	for fd, path := range f.Paths {
		var err error
		if path != "" {
			err = open(fd, path, f.Truncate[fd])
		}
		if err == nil && fd == 2 && path == "" && f.Paths[1] != "" {
			err = unix.Dup3(1, 2, 0)
		}
		if pe, ok := errors.AsType[*fs.PathError](err); ok {
			err = pe.Err
		}
		if err != nil {
			return fmt.Errorf("cannot open %s for the job's %s: %w", path, [...]string{"input", "output", "error output"}[fd], err)
		}
	}
	return nil
}

// open makes a file the given standard descriptor. Output always appends, because other processes may share the file.
func open(fd int, path string, truncate bool) error {
	flags := unix.O_RDONLY
	if fd > 0 {
		flags = unix.O_WRONLY | unix.O_CREAT | unix.O_APPEND
	}
	if truncate {
		flags |= unix.O_TRUNC
	}
	file, err := os.OpenFile(path, flags|unix.O_NOCTTY, 0o666)
	if fd > 0 && errors.Is(err, fs.ErrNotExist) {
		if err = os.MkdirAll(filepath.Dir(path), 0o777); err == nil {
			file, err = os.OpenFile(path, flags|unix.O_NOCTTY, 0o666)
		}
	}
	if err != nil {
		return err
	}
	defer file.Close()
	return unix.Dup3(int(file.Fd()), fd, 0) // Fd makes a pipe blocking again
}

const (
	nodeFileVariable = "PBS_NODEFILE"
	// nodeFileFrom is the lowest descriptor for PBS_NODEFILE. Scripts use those below 10, and shells the next few.
	nodeFileFrom = 60
	// maxSlots bounds the lines of one host in PBS_NODEFILE. No machine has so many processors.
	maxSlots = 1 << 16
)

// addNodeFile gives the program a list of its hosts, each once for each slot. The file has no name, so it ends with
// the job; other processes open it through the descriptor of the first.
func addNodeFile(p *jobapi.Program) error {
	slots, err := strconv.Atoi(cmp.Or(p.Getenv(slotsVariable), "1"))
	if err != nil || slots < 1 || slots > maxSlots {
		return fmt.Errorf("%s must be a number from 1 to %d", slotsVariable, maxSlots)
	}
	memory, err := unix.MemfdCreate("nodes", unix.MFD_CLOEXEC)
	if err != nil {
		return err
	}
	file := os.NewFile(uintptr(memory), "nodes")
	defer file.Close()
	for host := range strings.SplitSeq(p.Getenv(nodesVariable), ",") {
		if _, err := file.WriteString(strings.Repeat(host+"\n", slots)); err != nil {
			return err
		}
	}
	fd, err := unix.FcntlInt(uintptr(memory), unix.F_DUPFD, nodeFileFrom)
	p.Env = slices.DeleteFunc(p.Env, func(e []byte) bool { return strings.HasPrefix(string(e), slotsVariable+"=") })
	p.Env = append(p.Env, fmt.Appendf(nil, "%s=/proc/%d/fd/%d", nodeFileVariable, os.Getpid(), fd))
	return err
}

// execute replaces this process with the program, as execvp does.
func execute(p *jobapi.Program) error {
	argv, env := convert[string](p.Argv), convert[string](p.Env)
	var failed error = unix.ENOENT
	for _, path := range p.Files() {
		err := syscall.Exec(path, argv, env)     // it restores the limit of open files, which Go has raised
		if err == unix.ENOEXEC && !isELF(path) { // a script without #!
			err = syscall.Exec("/bin/sh", append([]string{"/bin/sh", path}, argv[1:]...), env)
		}
		switch err {
		case unix.EACCES: // a later directory may have another
			failed = err
		case unix.ENOENT, unix.ENOTDIR, unix.ESTALE, unix.ENODEV, unix.ETIMEDOUT:
		default:
			return err
		}
	}
	return failed
}

// isELF reports whether a file is a binary, which the kernel refuses if it is for another processor.
func isELF(path string) bool {
	f, err := os.Open(path)
	if err != nil {
		return false
	}
	defer f.Close()
	var head [4]byte
	n, _ := f.Read(head[:])
	return string(head[:n]) == "\x7fELF"
}
