package pipes

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/job/jobapi"
)

// Set is the pipes of the calling process that its command is to get.
type Set struct {
	List []jobapi.Forwarded
	// Env is the command's environment. AddJobServer replaces it if that names a file which other nodes lack.
	Env []string

	tokens string // a path that opens the job server
}

// NewSet returns an empty set for a command with the given environment.
func NewSet(env []string) *Set { return &Set{Env: env} }

// Inherited reports whether a descriptor is open, is no standard one, and was not opened by this process.
func Inherited(fd int) bool {
	flags, err := unix.FcntlInt(uintptr(fd), unix.F_GETFD, 0)
	return fd > 2 && err == nil && flags&unix.FD_CLOEXEC == 0
}

func isPipe(fd int) bool {
	var st unix.Stat_t
	return Inherited(fd) && unix.Fstat(fd, &st) == nil && st.Mode&unix.S_IFMT == unix.S_IFIFO
}

func (s *Set) has(fd int) bool {
	return slices.ContainsFunc(s.List, func(f jobapi.Forwarded) bool { return slices.Contains(f.Descriptors(), fd) })
}

func (s *Set) add(f jobapi.Forwarded) bool {
	fits := f.Valid() && len(s.List) < jobapi.MaxPipes
	if fits {
		s.List = append(s.List, f)
	}
	return fits
}

// Add adds an inherited descriptor, and reports whether it can be forwarded.
func (s *Set) Add(fd int) bool {
	flags, _ := unix.FcntlInt(uintptr(fd), unix.F_GETFL, 0)
	switch mode := flags & unix.O_ACCMODE; {
	case s.has(fd):
		return true
	case !isPipe(fd) || mode == unix.O_RDWR:
		return false
	case s.original(fd) >= 0: // two connections would lose the order of the bytes
		return s.add(jobapi.Forwarded{Kind: jobapi.PipeAlias, FD: fd, Back: s.original(fd)})
	case mode == unix.O_RDONLY:
		return s.add(jobapi.Forwarded{Kind: jobapi.PipeIn, FD: fd})
	}
	return s.add(jobapi.Forwarded{Kind: jobapi.PipeOut, FD: fd})
}

// original returns the standard or forwarded descriptor that is the same end of the same pipe as fd, or -1.
func (s *Set) original(fd int) int {
	identify := func(fd int) [3]uint64 {
		var st unix.Stat_t
		unix.Fstat(fd, &st) // one that is closed equals no pipe
		flags, _ := unix.FcntlInt(uintptr(fd), unix.F_GETFL, 0)
		return [3]uint64{st.Dev, st.Ino, uint64(flags & unix.O_ACCMODE)}
	}
	others := []int{0, 1, 2}
	for _, f := range s.List {
		if f.Kind == jobapi.PipeIn || f.Kind == jobapi.PipeOut {
			others = append(others, f.FD)
		}
	}
	if i := slices.IndexFunc(others, func(other int) bool { return identify(other) == identify(fd) }); i >= 0 {
		return others[i]
	}
	return -1
}

// AddLeakedPair is Add for a socket whose peer is inherited too, which is how libcurl leaks its own to Cargo's children.
// A process that is meant to use a socket gets only one end, or one that blocks. The command can still write to each, and a read fails.
func (s *Set) AddLeakedPair(fd int, inherited []int) bool {
	own := unnamedSocket(fd)
	isPeer := func(other int) bool { // the kernel numbers the two in sequence
		peer := unnamedSocket(other)
		return peer != 0 && (peer == own+1 || peer == own-1)
	}
	return own != 0 && slices.ContainsFunc(inherited, isPeer) && s.add(jobapi.Forwarded{Kind: jobapi.PipeOut, FD: fd})
}

// unnamedSocket returns the inode of an inherited stream socket that comes from socketpair and does not block, and otherwise 0.
func unnamedSocket(fd int) uint64 {
	var st unix.Stat_t
	kind, _ := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_TYPE)
	for _, name := range []func(int) (unix.Sockaddr, error){unix.Getsockname, unix.Getpeername} {
		address, _ := name(fd)
		if a, local := address.(*unix.SockaddrUnix); !local || strings.TrimPrefix(a.Name, "@") != "" {
			return 0
		}
	}
	flags, _ := unix.FcntlInt(uintptr(fd), unix.F_GETFL, 0)
	if !Inherited(fd) || kind != unix.SOCK_STREAM || flags&unix.O_NONBLOCK == 0 || unix.Fstat(fd, &st) != nil {
		return 0
	}
	return st.Ino
}

// flagVariables may name a job server. Cargo sets the first.
var flagVariables = []string{"CARGO_MAKEFLAGS", "MAKEFLAGS", "MFLAGS"}

// jobServerIn returns what a variable such as MAKEFLAGS says about the job server: "R,W", "fifo:PATH" or "".
func jobServerIn(flags string) (server string) {
	for word := range strings.FieldsSeq(flags) {
		if word == "--" { // variables follow
			break
		}
		if k, v, _ := strings.Cut(word, "="); k == "--jobserver-auth" || k == "--jobserver-fds" {
			server = v // the last counts
		}
	}
	return server
}

// inheritedJobServer returns the two descriptors of "R,W". make closes them for a command that it does not take for a make.
func inheritedJobServer(server string) (f jobapi.Forwarded, ok bool) {
	r, w, _ := strings.Cut(server, ",")
	f.Kind = jobapi.PipeTokens
	f.FD, _ = strconv.Atoi(r)
	f.Back, _ = strconv.Atoi(w)
	var in, back unix.Stat_t
	return f, isPipe(f.FD) && isPipe(f.Back) && unix.Fstat(f.FD, &in) == nil && unix.Fstat(f.Back, &back) == nil && in.Ino == back.Ino
}

// HasJobServer reports whether this process has inherited the descriptors of the job server that make's flags name.
func HasJobServer(flags string) bool {
	_, ok := inheritedJobServer(jobServerIn(flags))
	return ok
}

// AddJobServer adds the job server that the environment names, if there is one. It precedes Add.
func (s *Set) AddJobServer() {
	for _, name := range flagVariables {
		i := slices.IndexFunc(s.Env, func(e string) bool { return strings.HasPrefix(e, name+"=") })
		if i < 0 {
			continue
		}
		server := jobServerIn(s.Env[i][len(name)+1:])
		if f, ok := inheritedJobServer(server); ok && s.add(f) {
			s.tokens = "/proc/self/fd/" + strconv.Itoa(f.FD)
			return
		}
		var st unix.Stat_t
		if path, named := strings.CutPrefix(server, "fifo:"); named && unix.Stat(path, &st) == nil && st.Mode&unix.S_IFMT == unix.S_IFIFO {
			s.addNamedJobServer(server, path)
			return
		}
	}
}

// addNamedJobServer gives the command two descriptors in place of a named pipe, as make had it before 4.4.
func (s *Set) addNamedJobServer(server, path string) {
	fd := 3
	for Inherited(fd) || Inherited(fd+1) {
		fd++
	}
	if !s.add(jobapi.Forwarded{Kind: jobapi.PipeTokens, FD: fd, Back: fd + 1}) {
		return
	}
	s.tokens, s.Env = path, slices.Clone(s.Env)
	for i, e := range s.Env {
		if name, _, _ := strings.Cut(e, "="); slices.Contains(flagVariables, name) {
			s.Env[i] = strings.ReplaceAll(e, "="+server, fmt.Sprintf("=%d,%d", fd, fd+1))
		}
	}
}
