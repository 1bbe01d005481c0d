package files

import (
	"bufio"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/test/harness"
)

// fileOp is one thing that a program does with files.
type fileOp struct {
	Do    string `json:"do"`
	Dir   string `json:"dir"` // what Path and To are in
	Path  string `json:"path,omitempty"`
	To    string `json:"to,omitempty"`
	Slot  int    `json:"slot,omitempty"` // stands for a descriptor
	Flags int    `json:"flags,omitempty"`
	Mode  uint32 `json:"mode,omitempty"`
	Off   int64  `json:"off,omitempty"`
	Len   int64  `json:"len,omitempty"`
	Seed  int64  `json:"seed,omitempty"` // of what is written
	Uid   int    `json:"uid,omitempty"`  // who does it
	Owner [2]int `json:"owner,omitzero"`
}

func (o fileOp) String() string {
	s := o.Do
	for _, part := range []struct {
		name  string
		value any
		told  bool
	}{
		{"", o.Path, o.Path != ""}, {"to ", o.To, o.To != ""}, {"#", o.Slot, o.Slot != 0}, {"flags ", fmt.Sprintf("%#o", o.Flags), o.Flags != 0},
		{"mode ", fmt.Sprintf("%#o", o.Mode), o.Mode != 0}, {"at ", o.Off, o.Off != 0}, {"length ", o.Len, o.Len != 0}, {"seed ", o.Seed, o.Seed != 0},
		{"by ", o.Uid, o.Uid != 0}, {"owner ", o.Owner, o.Owner != [2]int{}},
	} {
		if part.told {
			s += fmt.Sprintf(" %s%v", part.name, part.value)
		}
	}
	return s
}

// fileResult is what the program sees of it.
type fileResult struct {
	Errno syscall.Errno `json:"errno,omitempty"`
	Out   string        `json:"out,omitempty"`
}

func (r fileResult) String() string {
	if r.Errno != 0 {
		return unix.ErrnoName(r.Errno)
	}
	if r.Out == "" {
		return "done"
	}
	return r.Out
}

func init() { harness.Workers["files"] = filesWorker }

// filesWorker does what it is told on its standard input, a fileOp in each line,
// and answers each with a fileResult. It works in the directory args[0].
func filesWorker(args []string) int {
	runtime.LockOSThread() // file-system credentials are a thread's
	unix.Umask(0o022)
	err := os.MkdirAll(args[0], 0o777)
	if err == nil {
		err = os.Chdir(args[0])
	}
	if err == nil {
		err = unix.Setgroups(nil)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	fds := map[int]int{}
	in, out := json.NewDecoder(bufio.NewReader(os.Stdin)), json.NewEncoder(os.Stdout)
	for {
		var op fileOp
		if in.Decode(&op) != nil {
			return 0
		}
		unix.Setfsgid(op.Uid)
		unix.Setfsuid(op.Uid)
		told, err := op.do(fds)
		unix.Setfsuid(0)
		unix.Setfsgid(0)
		r := fileResult{Out: told}
		if err != nil {
			en, ok := err.(syscall.Errno)
			if !ok {
				fmt.Fprintf(os.Stderr, "%v: %v\n", op, err)
				return 1
			}
			r = fileResult{Errno: en}
		}
		if err := out.Encode(r); err != nil {
			return 1
		}
	}
}

// pattern fills b so that no byte is zero and each tells where its write began.
func pattern(b []byte, seed int64) []byte {
	for i := range b {
		b[i] = byte(1 + (seed+int64(i))%251)
	}
	return b
}

// runs describes what pattern made and what lies between, with nothing left out
// but of what no write has made.
func runs(b []byte, off int64) string {
	kind := func(i int) int64 {
		if b[i] == 0 {
			return -1
		}
		return ((int64(b[i])-1-off-int64(i))%251 + 251) % 251
	}
	var s strings.Builder
	fmt.Fprintf(&s, "%d bytes", len(b))
	for i := 0; i < len(b); {
		j, k := i+1, kind(i)
		for j < len(b) && kind(j) == k {
			j++
		}
		if k >= 0 {
			fmt.Fprintf(&s, " %d-%d:%d", off+int64(i), off+int64(j), k)
		}
		if i = j; s.Len() > 2000 {
			return s.String() + " ..."
		}
	}
	return s.String()
}

// described is what stat tells, but for what file systems may choose. A time is
// told if utimens has set it, to one of long ago.
func described(st *unix.Stat_t) string {
	s := fmt.Sprintf("%o nlink %d owner %d:%d", st.Mode, st.Nlink, st.Uid, st.Gid)
	if st.Mode&unix.S_IFMT != unix.S_IFDIR {
		s += fmt.Sprintf(" size %d", st.Size)
	}
	if k := st.Mode & unix.S_IFMT; k == unix.S_IFCHR || k == unix.S_IFBLK {
		s += fmt.Sprintf(" device %#x", st.Rdev)
	}
	if st.Mtim.Sec < longAgo+1000 {
		s += fmt.Sprintf(" mtime %d.%d", st.Mtim.Sec-longAgo, st.Mtim.Nsec)
	}
	return s
}

// longAgo is where the times begin that utimens sets.
const longAgo = 1e9

func (o *fileOp) do(fds map[int]int) (string, error) {
	path, to := o.Dir+"/"+o.Path, o.Dir+"/"+o.To
	fd := -1
	if o.Slot != 0 {
		if f, ok := fds[o.Slot]; ok {
			fd = f
		}
	}
	switch o.Do {
	case "open":
		f, err := unix.Open(path, o.Flags|unix.O_CLOEXEC|unix.O_NONBLOCK, o.Mode) // a pipe has no other end
		if err != nil {
			return "", err
		}
		if old, ok := fds[o.Slot]; ok {
			_ = unix.Close(old)
		}
		fds[o.Slot] = f
		return "", nil
	case "close":
		delete(fds, o.Slot)
		return "", unix.Close(fd)
	case "read", "pread":
		b := make([]byte, o.Len)
		if o.Do == "read" {
			at, err := unix.Seek(fd, 0, unix.SEEK_CUR)
			if err != nil {
				return "", err
			}
			n, err := unix.Read(fd, b)
			return runs(b[:max(n, 0)], at), err
		}
		n, err := unix.Pread(fd, b, o.Off)
		return runs(b[:max(n, 0)], o.Off), err
	case "write", "pwrite":
		b := pattern(make([]byte, o.Len), o.Seed)
		if o.Do == "write" {
			n, err := unix.Write(fd, b)
			if err != nil {
				return "", err
			}
			// After an append the kernel takes the place for where it knew the end to
			// be: all are told the real one (docs/reference/files.md).
			from := unix.SEEK_CUR
			if flags, err := unix.FcntlInt(uintptr(fd), unix.F_GETFL, 0); err != nil {
				return "", err
			} else if flags&unix.O_APPEND != 0 {
				from = unix.SEEK_END
			}
			at, err := unix.Seek(fd, 0, from)
			return fmt.Sprintf("%d, then at %d", n, at), err
		}
		n, err := unix.Pwrite(fd, b, o.Off)
		return fmt.Sprint(n), err
	case "mapped write", "mapped read":
		return o.mapped(fd)
	case "copy":
		// The kernel copies no more than it knows of, and asks nobody (docs/reference/files.md).
		var st unix.Stat_t
		if err := unix.Fstat(fd, &st); err != nil {
			return "", err
		}
		n, err := unix.CopyFileRange(fd, nil, fds[int(o.Seed)], nil, int(o.Len), 0)
		return fmt.Sprint(n), err
	case "ftruncate":
		return "", unix.Ftruncate(fd, o.Len)
	case "truncate":
		return "", unix.Truncate(path, o.Len)
	case "fsync":
		return "", unix.Fsync(fd)
	case "fallocate":
		return "", unix.Fallocate(fd, o.Mode, o.Off, o.Len)
	case "holes":
		return holes(fd)
	case "fstat":
		var st unix.Stat_t
		err := unix.Fstat(fd, &st)
		return described(&st), err
	case "lstat":
		var st unix.Stat_t
		err := unix.Lstat(path, &st)
		return described(&st), err
	case "link":
		return "", unix.Linkat(unix.AT_FDCWD, path, unix.AT_FDCWD, to, o.Flags)
	case "link descriptor":
		return "", unix.Linkat(unix.AT_FDCWD, fmt.Sprintf("/proc/self/fd/%d", fd), unix.AT_FDCWD, to, unix.AT_SYMLINK_FOLLOW)
	case "symlink":
		return "", unix.Symlink(o.To, path)
	case "readlink":
		b := make([]byte, 5000)
		n, err := unix.Readlink(path, b)
		return string(b[:max(n, 0)]), err
	case "rename":
		return "", unix.Renameat2(unix.AT_FDCWD, path, unix.AT_FDCWD, to, uint(o.Flags))
	case "unlink":
		return "", unix.Unlink(path)
	case "mkdir":
		return "", unix.Mkdir(path, o.Mode)
	case "rmdir":
		return "", unix.Rmdir(path)
	case "mknod":
		return "", unix.Mknod(path, o.Mode, int(o.Len))
	case "list":
		f, err := os.OpenFile(path, os.O_RDONLY|unix.O_NONBLOCK, 0)
		if err != nil {
			return "", errno(err)
		}
		defer f.Close()
		entries, err := f.ReadDir(-1)
		var s []string
		for _, e := range entries {
			s = append(s, fmt.Sprintf("%s %v", e.Name(), e.Type()))
		}
		slices.Sort(s)
		return strings.Join(s, ", "), errno(err)
	case "chmod":
		return "", unix.Chmod(path, o.Mode)
	case "fchmod":
		return "", unix.Fchmod(fd, o.Mode)
	case "lchown":
		return "", unix.Lchown(path, o.Owner[0], o.Owner[1])
	case "utimens":
		at := unix.Timespec{Sec: longAgo + o.Off, Nsec: o.Len}
		return "", unix.UtimesNanoAt(unix.AT_FDCWD, path, []unix.Timespec{at, at}, o.Flags)
	case "setxattr":
		return "", unix.Lsetxattr(path, o.To, pattern(make([]byte, o.Len), o.Seed), o.Flags)
	case "removexattr":
		return "", unix.Lremovexattr(path, o.To)
	case "getxattr":
		b := make([]byte, o.Len)
		n, err := unix.Lgetxattr(path, o.To, b)
		if o.Len == 0 {
			return fmt.Sprint(n), err
		}
		return runs(b[:max(n, 0)], 0), err
	case "tree":
		return tree(o.Dir)
	case "reset": // all descriptors are closed; a directory to work in
		for slot, f := range fds {
			if err := unix.Close(f); err != nil {
				return "", err
			}
			delete(fds, slot)
		}
		if o.Flags != 0 {
			return "", nil
		}
		if err := os.MkdirAll(o.Dir, 0o777); err != nil {
			return "", err
		}
		return "", os.Chmod(o.Dir, 0o777)
	}
	return "", fmt.Errorf("no such thing to do")
}

// errno is the system's number in what package os made of it.
func errno(err error) error {
	for err != nil {
		if en, ok := err.(syscall.Errno); ok {
			return en
		}
		u, ok := err.(interface{ Unwrap() error })
		if !ok {
			return err
		}
		err = u.Unwrap()
	}
	return nil
}

// mapped reads or changes what a shared mapping shows of the file, as far as it
// reaches.
func (o *fileOp) mapped(fd int) (string, error) {
	var st unix.Stat_t
	if err := unix.Fstat(fd, &st); err != nil {
		return "", err
	}
	if st.Mode&unix.S_IFMT != unix.S_IFREG {
		return "no file", nil
	}
	prot := unix.PROT_READ
	if o.Do == "mapped write" {
		prot |= unix.PROT_WRITE
	}
	end := min(o.Off+o.Len, st.Size)
	if o.Off >= end {
		return "nothing there", nil
	}
	m, err := unix.Mmap(fd, 0, int(end), prot, unix.MAP_SHARED)
	if err != nil {
		return "", err
	}
	var s string
	if o.Do == "mapped write" {
		pattern(m[o.Off:end], o.Seed)
		if o.Flags != 0 {
			err = unix.Msync(m, unix.MS_SYNC)
		} else { // when the change counts for the times is open until then
			err = unix.UtimesNanoAt(fd, "", []unix.Timespec{{Nsec: unix.UTIME_NOW}, {Nsec: unix.UTIME_NOW}}, unix.AT_EMPTY_PATH)
		}
	} else {
		s = runs(m[o.Off:end], o.Off)
	}
	if e := unix.Munmap(m); err == nil {
		err = e
	}
	return s, err
}

// holes goes through a file by SEEK_DATA and SEEK_HOLE. How finely holes are known
// is the file system's affair, but where one is said to be there are zeros.
func holes(fd int) (string, error) {
	var st unix.Stat_t
	if err := unix.Fstat(fd, &st); err != nil {
		return "", err
	}
	flags, err := unix.FcntlInt(uintptr(fd), unix.F_GETFL, 0)
	if err != nil {
		return "", err
	}
	if st.Mode&unix.S_IFMT != unix.S_IFREG || flags&unix.O_ACCMODE == unix.O_WRONLY {
		return "nothing to read", nil
	}
	was, err := unix.Seek(fd, 0, unix.SEEK_CUR)
	if err != nil {
		return "", err
	}
	defer unix.Seek(fd, was, unix.SEEK_SET)
	if _, err := unix.Seek(fd, st.Size, unix.SEEK_DATA); err != unix.ENXIO {
		return fmt.Sprintf("data at the end: %v", err), nil
	}
	for at := int64(0); at < st.Size; {
		data, err := unix.Seek(fd, at, unix.SEEK_DATA)
		if err == unix.ENXIO {
			data, err = st.Size, nil
		}
		if err != nil {
			return "", err
		}
		b := make([]byte, data-at)
		if n, err := unix.Pread(fd, b, at); err != nil || n != len(b) {
			return fmt.Sprintf("%d bytes in a hole of %d: %v", n, len(b), err), nil
		}
		if i := slices.IndexFunc(b, func(c byte) bool { return c != 0 }); i >= 0 {
			return fmt.Sprintf("%d is in a hole from %d to %d", at+int64(i), at, data), nil
		}
		if at = data; at == st.Size {
			break
		}
		if at, err = unix.Seek(fd, data, unix.SEEK_HOLE); err != nil {
			return "", err
		}
		if at <= data || at > st.Size {
			return fmt.Sprintf("data at %d, a hole at %d, the end at %d", data, at, st.Size), nil
		}
	}
	return "sound", nil
}

// tree describes all that is below a directory.
func tree(dir string) (string, error) {
	var s strings.Builder
	seen := map[uint64]string{}
	err := filepath.WalkDir(dir, func(path string, _ os.DirEntry, err error) error {
		if err != nil {
			return err
		}
		var st unix.Stat_t
		if err := unix.Lstat(path, &st); err != nil {
			return err
		}
		name := "." + path[len(dir):]
		if first := seen[st.Ino]; first != "" {
			fmt.Fprintf(&s, "%s = %s\n", name, first)
			return nil
		}
		seen[st.Ino] = name
		fmt.Fprintf(&s, "%s %s", name, described(&st))
		switch st.Mode & unix.S_IFMT {
		case unix.S_IFREG:
			b, err := os.ReadFile(path)
			if err != nil {
				return err
			}
			fmt.Fprintf(&s, ", %s", runs(b, 0))
		case unix.S_IFLNK:
			to, err := os.Readlink(path)
			if err != nil {
				return err
			}
			fmt.Fprintf(&s, " to %s", to)
		}
		names := make([]byte, 4096)
		n, err := unix.Llistxattr(path, names)
		if err != nil {
			return err
		}
		attrs := strings.FieldsFunc(string(names[:n]), func(r rune) bool { return r == 0 })
		slices.Sort(attrs)
		for _, a := range attrs {
			v := make([]byte, 4096)
			n, err := unix.Lgetxattr(path, a, v)
			if err != nil {
				return err
			}
			fmt.Fprintf(&s, ", %s %s", a, runs(v[:n], 0))
		}
		s.WriteByte('\n')
		return nil
	})
	return s.String(), errno(err)
}
