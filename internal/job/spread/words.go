package spread

import (
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/rootfs/deps"
	"github.com/unum-os/unum/internal/sys/procinfo"
)

// A child on another node has its job's files, but that node's devices, sockets, network and processor. These functions
// look for words that refer to the latter. One word too many only keeps a child at home.

const (
	// maxPaths bounds the paths that are looked up for one child.
	maxPaths = 4096
	// maxText bounds a response file, and what is read of a script, in bytes.
	maxText = 1 << 20
	// maxNesting bounds response files that name others.
	maxNesting = 4
)

// machineWords refer to the node's network or processor.
var machineWords = []string{"localhost", "127.0.0.1", "[::1]", "arch=native", "tune=native", "cpu=native", "-xHost"}

// portablePaths mean the same on every node. So does /dev/fd/N, because a child gets all its descriptors or stays.
var portablePaths = []string{"/dev/null", "/dev/zero", "/dev/full", "/dev/random", "/dev/urandom", "/dev/stdin", "/dev/stdout", "/dev/stderr", "/dev/fd", "/proc/self"}

// localPaths are the executing node's, whatever a child's root is.
var localPaths = []string{"/dev", "/proc", "/run", "/sys", jobapi.Tree + "@"}

// sessionVariables describe the user's login rather than a command's work. Nearly every environment has one that
// names something local.
var sessionVariables = []string{"_", "DBUS_SESSION_BUS_ADDRESS", "DISPLAY", "GPG_AGENT_INFO", "GPG_TTY", "HOSTNAME", "I3SOCK", "ICEAUTHORITY", "LS_COLORS",
	"MAIL", "MAKE_TERMERR", "MAKE_TERMOUT", "MEMORY_PRESSURE_WATCH", "OLDPWD", "SESSION_MANAGER", "SSH_AUTH_SOCK", "SSH_CLIENT", "SSH_CONNECTION", "SSH_TTY",
	"STY", "SUDO_COMMAND", "SUDO_TTY", "SWAYSOCK", "TMUX", "UNUM_SOCKET", "VSCODE_GIT_IPC_HANDLE", "VSCODE_IPC_HOOK_CLI", "WAYLAND_DISPLAY", "XAUTHORITY", "XDG_RUNTIME_DIR"}

func isBelow(path string, dirs []string) bool {
	return slices.ContainsFunc(dirs, func(dir string) bool {
		rest, has := strings.CutPrefix(path, dir)
		return has && (rest == "" || rest[0] == '/')
	})
}

// isShared reports whether a child on another node finds the same thing at a path. For a path that does not exist, that
// depends on the directory in which it would be created.
func isShared(path string) bool {
	for links := 0; links < maxLinks; {
		if clean := filepath.Clean(path); isBelow(clean, portablePaths) {
			return true
		} else if isBelow(clean, localPaths) {
			return false
		}
		var st unix.Stat_t
		if unix.Lstat(path, &st) != nil {
			dir, _ := filepath.Split(strings.TrimRight(path, "/"))
			if dir == "" {
				return true // examineWords has checked the working directory
			}
			path = dir
			continue
		}
		switch st.Mode & unix.S_IFMT {
		case unix.S_IFLNK:
			target, err := os.Readlink(path)
			if err != nil {
				return false
			}
			dir, _ := filepath.Split(path)
			if path, links = target, links+1; !filepath.IsAbs(target) {
				path = dir + target
			}
		case unix.S_IFREG, unix.S_IFDIR:
			real := realPath(path)
			return real != "" && !isBelow(real, localPaths) && (strings.HasPrefix(real+"/", jobapi.Tree) || deps.Lent(real, &st))
		default:
			return false
		}
	}
	return false
}

// readStart returns up to most bytes of a regular file, and nothing for any other.
func readStart(path string, most int64) []byte {
	if st, err := os.Stat(path); err != nil || !st.Mode().IsRegular() { // to open a device or a named pipe has effects
		return nil
	}
	f, err := os.OpenFile(path, os.O_RDONLY|unix.O_NONBLOCK, 0)
	if err != nil {
		return nil
	}
	defer f.Close()
	b, _ := io.ReadAll(io.LimitReader(f, most))
	return b
}

// candidates returns the parts of a text that may be paths.
func candidates(text string) (paths []string) {
	for word := range strings.FieldsFuncSeq(text, func(r rune) bool { return strings.ContainsRune(" \t\r\n\x00\"'`=,:;|&<>(){}@", r) }) {
		if !strings.HasPrefix(word, "-") {
			paths = append(paths, word)
		} else if i := strings.IndexByte(word, '/'); i > 0 { // -I/dir, -isystem/dir or -Idir/sub
			if paths = append(paths, word[min(2, i):]); word[i:] != "/" { // -Idir/ does not name the root
				paths = append(paths, word[i:])
			}
		}
	}
	return paths
}

// wordCheck looks through the texts of one invocation, and keeps the first reason to stay.
type wordCheck struct {
	seen    map[string]bool // paths
	walked  map[string]bool // paths that checkMountsBelow has seen
	read    map[string]bool // response files
	mounts  func() []*procinfo.Mount
	outputs []os.FileInfo // the regular files among the standard output and error
	stay    *jobapi.Stayed
}

func (c *wordCheck) object(reason jobstate.StayReason, source, example string) {
	if c.stay == nil {
		c.stay = &jobapi.Stayed{Reason: reason, Example: example + source}
	}
}

func (c *wordCheck) checkPath(path, source string) {
	switch {
	case c.stay != nil || c.seen[path] || len(path) >= unix.PathMax:
	case len(c.seen) >= maxPaths:
		c.object(jobstate.StayTooManyWords, "", "")
	default:
		if c.seen[path] = true; !isShared(path) {
			c.object(jobstate.StayLocalPath, source, path)
		} else if isLocalWALDatabase(path) {
			c.object(jobstate.StayLocalPath, source, path+", an SQLite database in WAL mode")
		} else if c.isOutput(path) {
			c.object(jobstate.StayOwnOutput, source, path)
		}
	}
}

// isLocalWALDatabase reports whether a file is a database that only one node at a time can have open.
func isLocalWALDatabase(path string) bool {
	const magic, versionAt, wal = "SQLite format 3\x00", 18, 2
	head := readStart(path, versionAt+1)
	return len(head) > versionAt && string(head[:len(magic)]) == magic && head[versionAt] == wal && !strings.HasPrefix(realPath(path), jobapi.Tree)
}

// isOutput reports whether a path names one of c.outputs, in which a program on another node would not find what it has just written.
func (c *wordCheck) isOutput(path string) bool {
	if len(c.outputs) == 0 || isBelow(path, portablePaths) {
		return false
	}
	st, err := os.Stat(path)
	return err == nil && slices.ContainsFunc(c.outputs, func(out os.FileInfo) bool { return os.SameFile(st, out) })
}

// checkMountsBelow objects to a directory that a program may walk, if something is mounted below it. Other nodes see
// that mount as empty, or with the directory's device number, so that find -xdev and its like would enter it.
func (c *wordCheck) checkMountsBelow(path string) {
	if c.stay != nil || c.walked[path] {
		return
	}
	c.walked[path] = true
	if st, err := os.Stat(path); err != nil || !st.IsDir() {
		return
	}
	dir := strings.TrimSuffix(realPath(path), "/") + "/"
	for _, m := range c.mounts() {
		if m.Mountpoint != "/" && strings.HasPrefix(m.Mountpoint, dir) {
			c.object(jobstate.StayLocalPath, " below "+path, m.Mountpoint)
		}
	}
}

// checkMountsIn is checkMountsBelow for the paths in a text.
func (c *wordCheck) checkMountsIn(text string) {
	for _, path := range candidates(text) {
		c.checkMountsBelow(path)
	}
}

// checkText checks the paths in a text. Without bare, only words with a slash count as paths.
func (c *wordCheck) checkText(text, source string, bare bool) {
	for _, word := range machineWords {
		if strings.Contains(text, word) {
			c.object(jobstate.StayLocalWord, source, word)
		}
	}
	for _, path := range candidates(text) {
		if bare || strings.Contains(path, "/") {
			c.checkPath(path, source)
		}
	}
}

// checkArguments is checkText for text whose words of the form @FILE stand for the arguments in that file.
func (c *wordCheck) checkArguments(text, source string, depth int) {
	c.checkText(text, source, true)
	c.checkMountsIn(text)
	for rest := text; c.stay == nil; {
		_, after, found := strings.Cut(rest, "@")
		if rest = after; !found {
			return
		}
		file := after
		if end := strings.IndexAny(after, " \t\r\n\"',@"); end >= 0 && (depth > 0 || !exists(after)) {
			file = after[:end]
		}
		if more := readStart(file, maxText+1); len(more) > maxText || len(more) > 0 && depth == maxNesting {
			c.object(jobstate.StayTooManyWords, "", file)
		} else if len(more) > 0 && !c.read[file] {
			c.read[file] = true
			c.checkArguments(string(more), " in "+file, depth+1)
		}
	}
}

func exists(path string) bool { return unix.Access(path, unix.F_OK) == nil }

// examineWords checks the working directory, the program, its arguments and the variables that it will get.
func (v *Invocation) examineWords(env []string) *jobapi.Stayed {
	c := &wordCheck{seen: map[string]bool{}, walked: map[string]bool{}, read: map[string]bool{}}
	c.mounts = sync.OnceValue(func() []*procinfo.Mount {
		mounts, err := procinfo.Mounts(procinfo.OwnMounts)
		if err != nil {
			c.object(jobstate.StayLocalPath, "", err.Error())
		}
		return mounts
	})
	for _, f := range []*os.File{os.Stdout, os.Stderr} {
		if st, err := f.Stat(); err == nil && st.Mode().IsRegular() {
			c.outputs = append(c.outputs, st)
		}
	}
	cwd, err := unix.Getwd()
	if err != nil || !sameFile(cwd, ".") {
		return &jobapi.Stayed{Reason: jobstate.StayLocalPath, Example: "a removed working directory"}
	}
	c.checkPath(cwd, ", the working directory")
	c.checkMountsBelow(cwd)
	c.checkPath(v.Path, "")
	for _, arg := range v.Argv[1:] {
		if !strings.HasPrefix(arg, "-") { // it may hold spaces
			c.checkPath(arg, "")
			c.checkMountsBelow(arg)
		}
		c.checkArguments(arg, "", 0)
	}
	for _, e := range env {
		name, value, _ := strings.Cut(e, "=")
		if !slices.Contains(sessionVariables, name) && !strings.HasSuffix(strings.ToUpper(name), "PROXY") {
			c.checkText(value, " in $"+name, false)
		}
	}
	if v.Script {
		text := string(readStart(v.Path, maxText))
		c.checkText(text, " in "+v.Path, false)
		c.checkMountsIn(text)
	}
	return c.stay
}
