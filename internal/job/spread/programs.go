package spread

import (
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/job/jobapi"
)

// maxLinks bounds a chain of symbolic links, as the kernel does.
const maxLinks = 40

// programs recognizes a job's spread programs.
type programs struct {
	names map[string]bool   // without directories
	files map[string]string // the names, by the real paths of the files that they stood for at the job's start
}

// newPrograms looks the names up with the job's PATH and working directory.
func newPrograms(names []string, path, cwd string) *programs {
	p := &programs{names: map[string]bool{}, files: map[string]string{}}
	search := jobapi.Program{}
	if path != "" {
		search.Env = [][]byte{[]byte("PATH=" + path)}
	}
	for _, name := range names {
		base := filepath.Base(name)
		p.names[base] = true
		for _, file := range search.Look(name) {
			if !filepath.IsAbs(file) {
				file = cwd + "/" + file
			}
			if !isExecutable(file) {
				continue
			}
			// gcc leads to x86_64-linux-gnu-gcc-12, which is the same program. rustc leads to rustup, which is also cargo.
			if real := realPath(file); strings.Contains(filepath.Base(real), base) {
				p.files[real] = base
			}
			break
		}
	}
	return p
}

// match returns the name of the spread program that a process executes by a path, or "".
func (p *programs) match(pid int, path string) string {
	if len(p.names) == 0 || strings.HasPrefix(path, "/proc/") || strings.HasPrefix(path, "/dev/") { // those differ for each process
		return ""
	}
	path = seenBy(pid, path)
	for range maxLinks {
		dir, base := filepath.Split(path)
		if p.names[base] {
			return base
		}
		target, err := os.Readlink(path)
		if err != nil {
			break
		}
		if path = target; !filepath.IsAbs(target) {
			path = dir + target
		}
	}
	return p.files[realPath(path)]
}

// realPath returns a file's absolute path without symbolic links, or "".
func realPath(path string) string {
	fd, err := unix.Open(path, unix.O_PATH|unix.O_CLOEXEC, 0)
	if err != nil {
		return ""
	}
	defer unix.Close(fd)
	real, _ := os.Readlink(fdPath(fd))
	return real
}

func fdPath(fd int) string { return "/proc/self/fd/" + strconv.Itoa(fd) }
