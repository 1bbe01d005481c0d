package spread

import (
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/sys/procinfo"
)

// The watcher examines what a stand-in could not see, or would not survive.

func procPath(pid int, name string) string { return "/proc/" + strconv.Itoa(pid) + "/" + name }

// seenBy returns the path under which the watcher finds the file that another process names.
func seenBy(pid int, path string) string {
	if strings.HasPrefix(path, "/") {
		return path
	}
	return procPath(pid, "cwd/"+path)
}

func isExecutable(path string) bool {
	var st unix.Stat_t
	return unix.Stat(path, &st) == nil && st.Mode&unix.S_IFMT == unix.S_IFREG && st.Mode&0o111 != 0
}

func sameFile(a, b string) bool {
	x, errX := os.Stat(a)
	y, errY := os.Stat(b)
	return errX == nil && errY == nil && os.SameFile(x, y)
}

func isScript(path string) bool { return string(readStart(path, 2)) == "#!" }

// trait is one thing that confines a process.
type trait struct{ name, value string }

// identity is what a child on another node would get from its job rather than from its parent process.
type identity []trait

// identityOf describes a process so that the watcher equals an unconfined process of its job.
func identityOf(pid int, status procinfo.Status) identity {
	field := func(name string) string { return strings.Join(status.Words(name), " ") }
	filters, capabilities := status.Number("Seccomp_filters", 0), status.Bits("CapPrm")
	if pid == os.Getpid() {
		if filters++; os.Getuid() != 0 {
			capabilities = 0
		}
	}
	id := identity{{"user", field("Uid")}, {"group", field("Gid")}, {"groups", field("Groups")}, {"capabilities", fmt.Sprint(capabilities, field("CapBnd"))},
		{"no_new_privs", field("NoNewPrivs")}, {"seccomp filter", strconv.Itoa(filters)}}
	label, _ := os.ReadFile(procPath(pid, "attr/current")) // of AppArmor or SELinux, if the kernel has one
	id = append(id, trait{"security label", string(label)})
	for _, link := range []string{"ns/mnt", "ns/user", "ns/net", "ns/pid", "ns/ipc", "ns/uts", "root"} {
		target, _ := os.Readlink(procPath(pid, link)) // one that cannot be read differs
		id = append(id, trait{link, target})
	}
	return id
}

// differences names the first trait in which two identities differ, or returns "".
func (id identity) differences(other identity) string {
	for i, t := range id {
		if t != other[i] {
			return t.name
		}
	}
	return ""
}

const (
	// leastFiles is the lowest limit of open files under which a stand-in can work.
	leastFiles = jobapi.MaxPipeFD + 1
	// leastThreads is the lowest limit of a user's threads that leaves room for stand-ins, each of which has several.
	leastThreads = 2048
)

// unforwardableState names an inherited setting that a stand-in would lose or die of, or returns "".
func unforwardableState(pid int, status procinfo.Status) string {
	if status.Bits("SigBlk") != 0 {
		return "blocked signals"
	}
	for _, l := range []struct {
		resource int
		least    uint64
		name     string
	}{
		{unix.RLIMIT_AS, unix.RLIM_INFINITY, "ulimit -v"}, {unix.RLIMIT_DATA, unix.RLIM_INFINITY, "ulimit -d"}, {unix.RLIMIT_FSIZE, unix.RLIM_INFINITY, "ulimit -f"},
		{unix.RLIMIT_NOFILE, leastFiles, "ulimit -n"}, {unix.RLIMIT_NPROC, leastThreads, "ulimit -u"},
	} {
		var has unix.Rlimit
		if unix.Prlimit(pid, l.resource, nil, &has) != nil || has.Cur < l.least {
			return l.name
		}
	}
	if personality, _ := os.ReadFile(procPath(pid, "personality")); strings.Trim(string(personality), "0\n") != "" {
		return "personality"
	}
	return ""
}

// descriptors lists those that a process has open.
func descriptors(dir string) (fds []int, err error) {
	f, err := os.Open(dir)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	names, err := f.Readdirnames(-1)
	for _, name := range names {
		fd, _ := strconv.Atoi(name)
		fds = append(fds, fd)
	}
	return fds, err
}

// freeDescriptor returns the lowest one that a process does not use. The child stays if that is a standard one, which the
// stand-in's runtime would open.
func freeDescriptor(pid int) (int, *jobapi.Stayed) {
	open, err := descriptors(procPath(pid, "fd"))
	if err != nil {
		return 0, &jobapi.Stayed{Reason: jobstate.StaySandbox, Example: "unreadable program"}
	}
	fd := 0
	for slices.Contains(open, fd) {
		fd++
	}
	if fd < 3 {
		return 0, &jobapi.Stayed{Reason: jobstate.StayDescriptor, Example: fmt.Sprintf("descriptor %d is closed", fd)}
	}
	return fd, nil
}
