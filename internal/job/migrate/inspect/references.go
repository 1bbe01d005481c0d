package inspect

import (
	"encoding/hex"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/job/migrate/tmpfiles"
	"github.com/unum-os/unum/internal/sys/procinfo"
)

// This file looks at descriptors that refer to something else, which may not move with the job.

// pidfd refuses a pidfd of a process outside the job.
func (s *surveyor) pidfd(p *process, fd int, has string) error {
	target := processOf(procinfo.Status(p.read(fmt.Sprint("fdinfo/", fd))).Number("Pid", 0))
	if its, err := os.Readlink(target.path("ns/pid")); err == nil && (its != s.spaces["pid"] || target.inner == 1) {
		return cannot("%s of a process outside the job", has)
	}
	return nil
}

// inotify refuses unread events, which CRIU drops, and watches of removed temporary files, which it cannot
// dump. Other temporary files that the job watches go into the bundle.
func (s *surveyor) inotify(p *process, fd int, has string) error {
	dup, err := borrow(p.pid, fd)
	if err != nil {
		return os.ErrNotExist // it was just closed
	}
	defer unix.Close(dup)
	if kind, _ := os.Readlink(fmt.Sprint("/proc/self/fd/", dup)); kind == "anon_inode:inotify" && lasts(s.still, func() bool {
		n, _ := unix.IoctlGetInt(dup, unix.TIOCINQ)
		return n > 0
	}) {
		return cannot("%s with events that it has not read", has)
	}
	watches := parseWatches(p.read(fmt.Sprint("fdinfo/", fd)))
	if s.Kept != nil {
		return s.checkWatches(watches, has)
	}
	for _, area := range tmpfiles.Areas {
		for _, path := range watchedIn(p.path("root"+area), watches) {
			path, removed := strings.CutSuffix(path, " (deleted)")
			if removed {
				return cannot("%s that watches %s, which was removed", has, path)
			}
			if tmpfiles.Has(path) {
				s.Watched = append(s.Watched, []byte(path))
			}
		}
	}
	return nil
}

// watch is the file of an inotify watch.
type watch struct {
	device uint64
	handle unix.FileHandle
}

// parseWatches reads the fdinfo of an inotify descriptor.
func parseWatches(info string) (watches []watch) {
	for line := range strings.Lines(info) {
		fields := map[string]string{}
		for word := range strings.FieldsSeq(line) {
			name, value, _ := strings.Cut(word, ":")
			fields[name] = value
		}
		dev, _ := strconv.ParseUint(fields["sdev"], 16, 32)
		kind, _ := strconv.ParseInt(fields["fhandle-type"], 16, 32)
		if handle, err := hex.DecodeString(fields["f_handle"]); err == nil && len(handle) > 0 {
			const minorBits = 20 // as the kernel stores a device number
			watches = append(watches, watch{unix.Mkdev(uint32(dev>>minorBits), uint32(dev&(1<<minorBits-1))), unix.NewFileHandle(int32(kind), handle)})
		}
	}
	return watches
}

// watchedIn returns the paths of the watched files that are on the file system of a directory.
func watchedIn(dir string, watches []watch) (paths []string) {
	mount, err := unix.Open(dir, unix.O_RDONLY|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil
	}
	defer unix.Close(mount)
	var st unix.Stat_t
	unix.Fstat(mount, &st)
	for _, w := range watches {
		if w.device != st.Dev {
			continue
		}
		if fd, err := unix.OpenByHandleAt(mount, w.handle, unix.O_PATH|unix.O_CLOEXEC); err == nil {
			path, _ := os.Readlink(fmt.Sprint("/proc/self/fd/", fd))
			unix.Close(fd)
			paths = append(paths, path)
		}
	}
	return paths
}

// datagrams are the job's datagram sockets of the Unix domain, which do not tell the process of their peer.
type datagrams struct {
	bound []string
	peers [][2]string // the name, and the sentence that says who is connected to it
}

// socket refuses the kinds of socket that CRIU does not know, and notes datagram sockets.
func (s *surveyor) socket(p *process, fd int) error {
	sock, err := borrow(p.pid, fd)
	if err != nil {
		return os.ErrNotExist // it was just closed
	}
	defer unix.Close(sock)
	family, err := unix.GetsockoptInt(sock, unix.SOL_SOCKET, unix.SO_DOMAIN)
	if err != nil {
		return os.ErrNotExist
	}
	kind, _ := unix.GetsockoptInt(sock, unix.SOL_SOCKET, unix.SO_TYPE)
	protocol, _ := unix.GetsockoptInt(sock, unix.SOL_SOCKET, unix.SO_PROTOCOL)
	who := fmt.Sprintf("(pid %d, fd %d)", p.inner, fd)
	switch ip := family == unix.AF_INET || family == unix.AF_INET6; {
	case ip && protocol == unix.IPPROTO_SCTP:
		return cannot("it has an SCTP socket %s", who)
	case !ip && !slices.Contains([]int{unix.AF_UNIX, unix.AF_NETLINK, unix.AF_PACKET}, family):
		return cannot("it has a socket of address family %d %s", family, who)
	case family == unix.AF_UNIX && kind == unix.SOCK_DGRAM:
		s.datagrams.bound = append(s.datagrams.bound, unixName(unix.Getsockname(sock)))
		if peer := unixName(unix.Getpeername(sock)); peer != "" {
			s.datagrams.peers = append(s.datagrams.peers, [2]string{peer, who})
		}
	}
	return nil
}

// unixName returns the name of a Unix socket; "" if it has none.
func unixName(a unix.Sockaddr, _ error) string {
	if a, is := a.(*unix.SockaddrUnix); is && a.Name != "@" {
		return a.Name
	}
	return ""
}

// judge refuses a connection to a socket outside the job, such as the one that syslog(3) keeps.
func (ds *datagrams) judge() error {
	for _, peer := range ds.peers {
		if !slices.Contains(ds.bound, peer[0]) {
			return cannot("it is connected to %s, a program outside the job %s", peer[0], peer[1])
		}
	}
	return nil
}
