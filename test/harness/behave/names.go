package behave

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"unsafe"

	"golang.org/x/sys/unix"
)

// everyByte are names that hold every byte a name may hold.
func everyByte() []string {
	var all []byte
	for c := 1; c < 256; c++ {
		if c != '/' {
			all = append(all, byte(c))
		}
	}
	return []string{string(all[:127]), string(all[127:]), " ", "-rf", "...", ".x", "*", "\n", "a\\b", "~", "\xff\xfe", "é", "e\u0301"}
}

// dirent reads a directory's next entries with a small buffer.
type dirent struct {
	name string
	ino  uint64
	off  int64
	kind byte
}

func (p *Place) getdents(fd, size int) (out []dirent) {
	buf := make([]byte, size)
	n, err := unix.Getdents(fd, buf)
	if err != nil {
		p.fail("getdents: %v", err)
	}
	for at := 0; at < n; {
		d := (*unix.Dirent)(unsafe.Pointer(&buf[at]))
		name, _, _ := strings.Cut(string(buf[at+19:at+int(d.Reclen)]), "\x00")
		out = append(out, dirent{name, d.Ino, d.Off, d.Type})
		at += int(d.Reclen)
	}
	return out
}

// entries reads a directory from where the descriptor stands to its end.
func (p *Place) entries(fd, size int) (out []dirent) {
	for {
		more := p.getdents(fd, size)
		if len(more) == 0 {
			return out
		}
		out = append(out, more...)
	}
}

func init() {
	All = append(All, []Behaviour{
		{Name: "every byte in names", do: func(p *Place) {
			for _, n := range everyByte() {
				p.put(n, n)
			}
			p.list("", everyByte()...)
		}, look: func(p *Place) {
			for _, n := range everyByte() {
				p.holds(n, n)
			}
			p.list("", everyByte()...)
		}},
		{Name: "length of names", do: func(p *Place) {
			long, over := strings.Repeat("n", 255), strings.Repeat("n", 256)
			p.put(long, "x")
			p.put("f", "")
			p.mkdir(strings.Repeat("é", 127))
			_, err := os.Lstat(p.at(over))
			p.is(unix.ENAMETOOLONG, err, "lstat")
			_, err = unix.Open(p.at(over), unix.O_CREAT|unix.O_WRONLY, 0o644)
			p.is(unix.ENAMETOOLONG, err, "create")
			p.is(unix.ENAMETOOLONG, unix.Mkdir(p.at(over), 0o755), "mkdir")
			p.is(unix.ENAMETOOLONG, unix.Mknod(p.at(over), unix.S_IFIFO|0o644, 0), "mkfifo")
			p.is(unix.ENAMETOOLONG, unix.Symlink("x", p.at(over)), "symlink")
			p.is(unix.ENAMETOOLONG, unix.Link(p.at("f"), p.at(over)), "link")
			p.is(unix.ENAMETOOLONG, unix.Rename(p.at("f"), p.at(over)), "rename")
			p.is(unix.ENAMETOOLONG, unix.Unlink(p.at(over)), "unlink")
			p.is(unix.ENAMETOOLONG, unix.Rmdir(p.at(over)), "rmdir")
			p.OK(unix.Rename(p.at(long), p.at(strings.Repeat("m", 255))), "rename to 255 bytes")
		}, look: func(p *Place) {
			p.list("", "f", strings.Repeat("é", 127), strings.Repeat("m", 255))
			p.holds(strings.Repeat("m", 255), "x")
		}},
		{Name: "length of paths", do: func(p *Place) {
			// Deeper than one path can say: step by step it can be reached.
			name := strings.Repeat("d", 250)
			at := p.open("", unix.O_RDONLY, 0)
			for range 17 {
				p.OK(unix.Mkdirat(at, name, 0o755), "mkdir")
				next, err := unix.Openat(at, name, unix.O_RDONLY|unix.O_CLOEXEC, 0)
				p.OK(err, "open")
				defer unix.Close(next)
				at = next
			}
			fd, err := unix.Openat(at, "f", unix.O_CREAT|unix.O_WRONLY, 0o644)
			p.OK(err, "create")
			unix.Close(fd)
		}, look: func(p *Place) {
			name := strings.Repeat("d", 250)
			path := p.dir + strings.Repeat("/"+name, 14)
			path += strings.Repeat("/", 4095-len(path))
			_, err := os.Lstat(path)
			p.OK(err, "a path of 4095 bytes")
			_, err = os.Lstat(path + "/")
			p.is(unix.ENAMETOOLONG, err, "a path of 4096 bytes")
			at := p.open("", unix.O_RDONLY, 0)
			for range 17 {
				next, err := unix.Openat(at, name, unix.O_RDONLY|unix.O_CLOEXEC, 0)
				p.OK(err, "open")
				defer unix.Close(next)
				at = next
			}
			var st unix.Stat_t
			p.OK(unix.Fstatat(at, "f", &st, 0), "stat at the bottom")
		}},
		{Name: "long targets", do: func(p *Place) {
			long := strings.Repeat("t", 4095)
			p.OK(unix.Symlink(long, p.at("l")), "symlink")
			p.is(unix.ENAMETOOLONG, unix.Symlink(long+"t", p.at("m")), "symlink of 4096 bytes")
			p.is(unix.ENOENT, unix.Symlink("", p.at("m")), "symlink of nothing")
		}, look: func(p *Place) {
			got, err := os.Readlink(p.at("l"))
			p.OK(err, "readlink")
			same(p, len(got), 4095, "length of the target")
			same(p, p.stat("l").Size, 4095, "size of the link")
			_, err = os.Stat(p.at("l"))
			p.is(unix.ENAMETOOLONG, err, "stat through it")
		}},
		{Name: "loops", do: func(p *Place) {
			p.OK(unix.Symlink("self", p.at("self")), "symlink")
			p.put("f", "deep")
			for i, to := 0, "f"; i < 41; i++ {
				name := fmt.Sprint("l", i)
				p.OK(unix.Symlink(to, p.at(name)), "symlink")
				to = name
			}
		}, look: func(p *Place) {
			_, err := os.Stat(p.at("self"))
			p.is(unix.ELOOP, err, "stat of a loop")
			p.holds("l39", "deep")
			_, err = os.Stat(p.at("l40"))
			p.is(unix.ELOOP, err, "stat through 41 links")
			_, err = unix.Open(p.at("l0"), unix.O_RDONLY|unix.O_NOFOLLOW, 0)
			p.is(unix.ELOOP, err, "O_NOFOLLOW")
		}},
		{Name: "not a directory", do: func(p *Place) {
			p.put("f", "x")
			p.mkdir("d")
			_, err := os.Stat(p.at("f/x"))
			p.is(unix.ENOTDIR, err, "stat below a file")
			_, err = os.Stat(p.at("f/"))
			p.is(unix.ENOTDIR, err, "stat f/")
			p.is(unix.ENOTDIR, unix.Mkdir(p.at("f/x"), 0o755), "mkdir below a file")
			p.is(unix.ENOTDIR, unix.Rmdir(p.at("f")), "rmdir of a file")
			_, err = unix.Open(p.at("f"), unix.O_DIRECTORY, 0)
			p.is(unix.ENOTDIR, err, "O_DIRECTORY on a file")
			p.is(unix.ENOTDIR, unix.Rename(p.at("d"), p.at("f")), "directory over a file")
			p.is(unix.ENOTDIR, unix.Rename(p.at("f"), p.at("g/")), "file to g/")
		}},
		{Name: "is a directory", do: func(p *Place) {
			p.put("f", "x")
			p.mkdir("d")
			_, err := unix.Open(p.at("d"), unix.O_WRONLY, 0)
			p.is(unix.EISDIR, err, "open for writing")
			_, err = unix.Open(p.at("d"), unix.O_RDONLY|unix.O_CREAT, 0o644)
			p.is(unix.EISDIR, err, "open with O_CREAT")
			p.is(unix.EISDIR, unix.Unlink(p.at("d")), "unlink")
			p.is(unix.EISDIR, unix.Rename(p.at("f"), p.at("d")), "file over a directory")
			p.is(unix.EISDIR, unix.Truncate(p.at("d"), 0), "truncate")
			fd := p.open("d", unix.O_RDONLY, 0)
			_, err = unix.Read(fd, make([]byte, 8))
			p.is(unix.EISDIR, err, "read")
			p.is(unix.EPERM, unix.Link(p.at("d"), p.at("e")), "link")
		}},
		{Name: "another file system", do: func(p *Place) {
			p.put("f", "x")
			other, err := os.CreateTemp("/dev/shm", "unum-test")
			p.OK(err, "temporary file")
			defer os.Remove(other.Name())
			defer other.Close()
			p.is(unix.EXDEV, unix.Rename(p.at("f"), other.Name()), "rename away")
			p.is(unix.EXDEV, unix.Rename(other.Name(), p.at("g")), "rename in")
			p.is(unix.EXDEV, unix.Link(p.at("f"), other.Name()+"2"), "link away")
		}},
		{Name: "names that exist or not", do: func(p *Place) {
			p.put("f", "x")
			p.mkdir("d", "d/e")
			p.is(unix.EEXIST, unix.Mkdir(p.at("d"), 0o755), "mkdir")
			p.is(unix.EEXIST, unix.Mkdir(p.at("f"), 0o755), "mkdir over a file")
			p.is(unix.EEXIST, unix.Symlink("x", p.at("f")), "symlink")
			p.is(unix.EEXIST, unix.Link(p.at("f"), p.at("d")), "link")
			_, err := unix.Open(p.at("f"), unix.O_CREAT|unix.O_EXCL|unix.O_WRONLY, 0o644)
			p.is(unix.EEXIST, err, "O_EXCL")
			p.is(unix.ENOTEMPTY, unix.Rmdir(p.at("d")), "rmdir")
			p.is(unix.EINVAL, unix.Rmdir(p.at("d/.")), "rmdir d/.")
			p.is(unix.ENOTEMPTY, unix.Rmdir(p.at("d/e/..")), "rmdir d/e/..")
			p.is(unix.ENOENT, unix.Unlink(p.at("g")), "unlink")
			p.is(unix.ENOENT, unix.Rename(p.at("g"), p.at("h")), "rename")
			_, err = unix.Open(p.at("g/h"), unix.O_CREAT|unix.O_WRONLY, 0o644)
			p.is(unix.ENOENT, err, "create in nothing")
			p.OK(unix.Symlink("nowhere", p.at("l")), "symlink")
			_, err = unix.Open(p.at("l"), unix.O_CREAT|unix.O_EXCL|unix.O_WRONLY, 0o644)
			p.is(unix.EEXIST, err, "O_EXCL on a dangling link")
			p.close(p.open("l", unix.O_CREAT|unix.O_WRONLY, 0o644)) // makes its target
		}, look: func(p *Place) { p.list("", "f", "d", "l", "nowhere") }},
		{Name: "rename", do: func(p *Place) {
			p.mkdir("a", "a/sub", "b", "empty", "full", "full/x")
			p.put("f", "f")
			p.put("g", "g")
			ino := p.stat("f").Ino
			old := p.open("g", unix.O_RDWR, 0)
			p.OK(unix.Rename(p.at("f"), p.at("f")), "onto itself")
			p.OK(unix.Rename(p.at("f"), p.at("g")), "over an open file")
			same(p, p.stat("g").Ino, ino, "inode")
			same(p, p.fstat(old).Nlink, 0, "links of what was replaced")
			buf := make([]byte, 4)
			n, err := unix.Pread(old, buf, 0)
			p.OK(err, "read what was replaced")
			same(p, string(buf[:n]), "g", "its content")
			_, err = unix.Pwrite(old, []byte("more"), 0)
			p.OK(err, "write to it")
			p.is(unix.ENOTEMPTY, unix.Rename(p.at("a"), p.at("full")), "over a full directory")
			p.is(unix.EINVAL, unix.Rename(p.at("a"), p.at("a/sub/x")), "into itself")
			p.is(unix.ENOTEMPTY, unix.Rename(p.at("a/sub"), p.at("a")), "onto its parent")
			p.OK(unix.Rename(p.at("b"), p.at("empty")), "over an empty directory")
			p.OK(unix.Rename(p.at("a"), p.at("empty/a")), "into another directory")
			p.OK(unix.Link(p.at("g"), p.at("h")), "link")
			p.OK(unix.Rename(p.at("g"), p.at("h")), "over another name of the same file")
		}, look: func(p *Place) {
			p.list("", "empty", "full", "g", "h")
			p.list("empty", "a")
			p.list("empty/a", "sub")
			p.holds("h", "f")
			same(p, p.stat("g").Ino, p.stat("h").Ino, "inode")
			same(p, p.stat("g").Nlink, 2, "links")
			same(p, p.stat("empty/a/..").Ino, p.stat("empty").Ino, "..")
			same(p, p.stat("empty").Nlink, 3, "links of a directory with one in it")
		}},
		{Name: "rename's flags", do: func(p *Place) {
			p.mkdir("d", "d/sub")
			p.put("f", "f")
			p.put("d/g", "g")
			at := unix.AT_FDCWD
			p.is(unix.EEXIST, unix.Renameat2(at, p.at("f"), at, p.at("d/g"), unix.RENAME_NOREPLACE), "noreplace")
			p.OK(unix.Renameat2(at, p.at("f"), at, p.at("h"), unix.RENAME_NOREPLACE), "noreplace to a free name")
			p.OK(unix.Renameat2(at, p.at("h"), at, p.at("d/sub"), unix.RENAME_EXCHANGE), "exchange of file and directory")
			p.is(unix.ENOENT, unix.Renameat2(at, p.at("h"), at, p.at("no"), unix.RENAME_EXCHANGE), "exchange with nothing")
			p.is(unix.EINVAL, unix.Renameat2(at, p.at("h"), at, p.at("no"), unix.RENAME_EXCHANGE|unix.RENAME_NOREPLACE), "both flags")
		}, look: func(p *Place) {
			p.list("", "d", "h")
			p.list("d", "g", "sub")
			p.list("h")
			p.holds("d/sub", "f")
			same(p, p.stat("").Nlink, 4, "links")
			same(p, p.stat("d").Nlink, 2, "links of d")
		}},
		{Name: "links", do: func(p *Place) {
			p.put("f", "x")
			p.OK(unix.Symlink("f", p.at("s")), "symlink")
			p.OK(unix.Link(p.at("f"), p.at("g")), "link")
			p.OK(unix.Link(p.at("s"), p.at("t")), "link of a symbolic link")
			p.OK(unix.Linkat(unix.AT_FDCWD, p.at("s"), unix.AT_FDCWD, p.at("u"), unix.AT_SYMLINK_FOLLOW), "link through it")
			p.OK(unix.Unlink(p.at("f")), "unlink")
		}, look: func(p *Place) {
			same(p, p.stat("g").Nlink, 2, "links")
			same(p, p.stat("u").Ino, p.stat("g").Ino, "inode")
			same(p, p.stat("t").Ino, p.stat("s").Ino, "inode of the symbolic link")
			same(p, p.stat("t").Mode, unix.S_IFLNK|0o777, "its mode")
			_, err := os.Stat(p.at("s"))
			p.is(unix.ENOENT, err, "through a dangling link")
		}},
		{Name: "unlinked files live on", do: func(p *Place) {
			p.put("f", strings.Repeat("x", 100_000))
			fd := p.open("f", unix.O_RDWR, 0)
			p.OK(unix.Unlink(p.at("f")), "unlink")
			p.put("f", "another")
			st := p.fstat(fd)
			same(p, st.Nlink, 0, "links")
			same(p, st.Size, 100_000, "size")
			_, err := unix.Pwrite(fd, []byte("y"), 200_000)
			p.OK(err, "write")
			p.OK(unix.Ftruncate(fd, 150_000), "truncate")
			p.OK(unix.Fchmod(fd, 0o600), "chmod")
			p.OK(unix.Fsync(fd), "fsync")
			b := make([]byte, 3)
			n, err := unix.Pread(fd, b, 99_999)
			p.OK(err, "read")
			same(p, string(b[:n]), "x\x00\x00", "content")
			same(p, p.fstat(fd).Size, 150_000, "size")
			same(p, p.fstat(fd).Mode&0o777, 0o600, "mode")
			f, err := os.Open(fmt.Sprint("/proc/self/fd/", fd))
			p.OK(err, "open it again")
			f.Close()
			p.is(unix.ENOENT, unix.Linkat(unix.AT_FDCWD, fmt.Sprint("/proc/self/fd/", fd), unix.AT_FDCWD, p.at("g"), unix.AT_SYMLINK_FOLLOW), "link it")
		}, look: func(p *Place) { p.holds("f", "another") }},
		{Name: "removed directories live on", do: func(p *Place) {
			p.mkdir("d", "e", "e/new")
			p.put("e/new/x", "x")
			gone, replaced := p.open("d", unix.O_RDONLY, 0), p.open("e/new", unix.O_RDONLY, 0)
			p.OK(unix.Rmdir(p.at("d")), "rmdir")
			same(p, p.fstat(gone).Nlink, 0, "links")
			_, err := unix.Openat(gone, "x", unix.O_CREAT|unix.O_WRONLY, 0o644)
			p.is(unix.ENOENT, err, "create in it")
			p.is(unix.ENOENT, unix.Mkdirat(gone, "x", 0o755), "mkdir in it")
			_, err = unix.Getdents(gone, make([]byte, 1024))
			p.is(unix.ENOENT, err, "list it")
			p.mkdir("f")
			p.OK(unix.Rename(p.at("f"), p.at("d")), "another in its place")
			same(p, p.fstat(gone).Nlink, 0, "links")
			p.OK(unix.Unlink(p.at("e/new/x")), "unlink")
			p.OK(unix.Rename(p.at("d"), p.at("e/new")), "replace an open directory")
			same(p, p.fstat(replaced).Nlink, 0, "links of what was replaced")
		}, look: func(p *Place) { p.list("", "e"); p.list("e/new") }},
		{Name: "files without a name", do: func(p *Place) {
			fd, err := unix.Open(p.dir, unix.O_TMPFILE|unix.O_RDWR, 0o640)
			p.OK(err, "O_TMPFILE")
			defer unix.Close(fd)
			_, err = unix.Write(fd, []byte("temporary"))
			p.OK(err, "write")
			same(p, p.fstat(fd).Nlink, 0, "links")
			p.list("")
			p.OK(unix.Linkat(unix.AT_FDCWD, fmt.Sprint("/proc/self/fd/", fd), unix.AT_FDCWD, p.at("f"), unix.AT_SYMLINK_FOLLOW), "link")
			same(p, p.fstat(fd).Nlink, 1, "links")
			_, err = unix.Write(fd, []byte(" no more"))
			p.OK(err, "write")
			only, err := unix.Open(p.dir, unix.O_TMPFILE|unix.O_RDWR|unix.O_EXCL, 0o640)
			p.OK(err, "O_TMPFILE|O_EXCL")
			defer unix.Close(only)
			p.is(unix.ENOENT, unix.Linkat(unix.AT_FDCWD, fmt.Sprint("/proc/self/fd/", only), unix.AT_FDCWD, p.at("g"), unix.AT_SYMLINK_FOLLOW), "link what is exclusive")
		}, look: func(p *Place) {
			p.list("", "f")
			p.holds("f", "temporary no more")
			p.mode("f", 0o640)
		}},
		{Name: "listing tells kinds and inodes", do: func(p *Place) {
			p.put("f", "")
			p.mkdir("d")
			p.OK(unix.Symlink("f", p.at("l")), "symlink")
			p.OK(unix.Mknod(p.at("p"), unix.S_IFIFO|0o644, 0), "mkfifo")
			p.OK(unix.Mknod(p.at("s"), unix.S_IFSOCK|0o644, 0), "socket")
			p.OK(unix.Mknod(p.at("c"), unix.S_IFCHR|0o644, int(unix.Mkdev(1, 3))), "device")
			p.OK(unix.Mknod(p.at("b"), unix.S_IFBLK|0o644, int(unix.Mkdev(7, 300))), "device")
		}, look: func(p *Place) {
			ents := p.entries(p.open("", unix.O_RDONLY|unix.O_DIRECTORY, 0), 4096)
			same(p, len(ents), 9, "entries")
			for _, e := range ents {
				st := p.stat(e.name)
				same(p, e.ino, st.Ino, "inode of "+e.name)
				same(p, uint32(e.kind), st.Mode>>12, "kind of "+e.name)
			}
			same(p, unix.Minor(p.stat("b").Rdev), 300, "minor number")
			fd := p.open("c", unix.O_RDWR, 0)
			_, err := unix.Write(fd, []byte("gone"))
			p.OK(err, "write to /dev/null")
		}},
		{Name: "listing while entries come and go", do: func(p *Place) {
			const n = 30
			for i := range n {
				p.put(fmt.Sprintf("stay%03d", i), "")
				if i%3 == 0 {
					p.put(fmt.Sprintf("go%03d", i), "")
				}
			}
			fd := p.open("", unix.O_RDONLY|unix.O_DIRECTORY, 0)
			seen := map[string]int{}
			ents := p.getdents(fd, 200)
			var mark int64 // after the first entries
			var next string
			for i := 0; len(ents) > 0; i++ {
				for _, e := range ents {
					seen[e.name]++
				}
				if i == 1 {
					next = ents[0].name
				}
				if i == 0 {
					mark = ents[len(ents)-1].off
					for i := 0; i < n; i += 3 {
						p.OK(unix.Unlink(p.at(fmt.Sprintf("go%03d", i))), "unlink")
					}
					for i := range 5 {
						p.put(fmt.Sprintf("new%03d", i), "")
					}
				}
				ents = p.getdents(fd, 200)
			}
			for i := range n {
				same(p, seen[fmt.Sprintf("stay%03d", i)], 1, fmt.Sprintf("times that entry %d was listed", i))
			}
			for name, times := range seen {
				p.yes(times == 1, "%s was listed %d times", name, times)
			}
			_, err := unix.Seek(fd, mark, 0)
			p.OK(err, "seekdir")
			if got := p.getdents(fd, 200); strings.HasPrefix(next, "stay") {
				p.yes(slices.ContainsFunc(got, func(e dirent) bool { return e.name == next }), "after seekdir %q is not next", next)
			}
			_, err = unix.Seek(fd, 0, 0)
			p.OK(err, "rewinddir")
			same(p, len(p.entries(fd, 4096)), n+5+2, "entries after rewinddir")
		}},
		{Name: "working directory moves", do: func(p *Place) {
			p.mkdir("a", "a/b", "c")
			out := p.run("cd a/b && mv ../../a ../../c/d && /bin/pwd && echo x > f")
			p.yes(strings.HasSuffix(strings.TrimSpace(out), "/c/d/b"), "pwd: %s", out)
		}, look: func(p *Place) { p.holds("c/d/b/f", "x\n") }},
		{Name: "fifos and sockets", do: func(p *Place) {
			p.OK(unix.Mkfifo(p.at("p"), 0o600), "mkfifo")
			same(p, p.run("echo through > p & cat p"), "through\n", "what came through")
			fd, err := unix.Socket(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
			p.OK(err, "socket")
			defer unix.Close(fd)
			// The name of a socket has 107 bytes at most.
			dir := p.open("", unix.O_RDONLY|unix.O_DIRECTORY, 0)
			name := fmt.Sprintf("/proc/self/fd/%d/s", dir)
			p.OK(unix.Bind(fd, &unix.SockaddrUnix{Name: name}), "bind")
			p.OK(unix.Listen(fd, 1), "listen")
			to, err := unix.Socket(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
			p.OK(err, "socket")
			defer unix.Close(to)
			p.OK(unix.Connect(to, &unix.SockaddrUnix{Name: name}), "connect")
		}, look: func(p *Place) {
			same(p, p.stat("s").Mode&unix.S_IFMT, unix.S_IFSOCK, "kind")
			same(p, p.stat("p").Mode, unix.S_IFIFO|0o600, "mode")
		}},
		{Name: "watching", do: func(p *Place) {
			fd, err := unix.InotifyInit1(unix.IN_CLOEXEC | unix.IN_NONBLOCK)
			p.OK(err, "inotify_init")
			defer unix.Close(fd)
			_, err = unix.InotifyAddWatch(fd, p.dir, unix.IN_CREATE|unix.IN_DELETE|unix.IN_MODIFY|unix.IN_MOVE)
			p.OK(err, "inotify_add_watch")
			p.put("f", "x")
			p.OK(unix.Rename(p.at("f"), p.at("g")), "rename")
			p.OK(unix.Unlink(p.at("g")), "unlink")
			var seen uint32
			buf := make([]byte, 4096)
			for want := uint32(unix.IN_CREATE | unix.IN_DELETE | unix.IN_MODIFY | unix.IN_MOVE); seen&want != want; {
				n, err := unix.Read(fd, buf)
				p.OK(err, "read events")
				for at := 0; at < n; {
					e := (*unix.InotifyEvent)(unsafe.Pointer(&buf[at]))
					seen |= e.Mask
					at += unix.SizeofInotifyEvent + int(e.Len)
				}
			}
		}},
		{Name: "read-only mount", do: func(p *Place) {
			p.put("f", "x")
			p.mkdir("d")
			p.run(`unshare -m --propagation private sh -ec '
			mount --bind . d; mount -o remount,bind,ro d; cd d
			cat f
			for c in "touch f" "touch g" "mkdir g" "rm f" "mv f g" "ln f g" "chmod 600 f" "truncate -s 0 f"; do
				if out=$($c 2>&1); then echo "$c: done"; exit 1; fi
				case $out in *"Read-only file system"*) ;; *) echo "$c: $out"; exit 1;; esac
			done'`)
		}, look: func(p *Place) { p.holds("f", "x") }},
		{Name: "many threads in one directory", do: func(p *Place) {
			done := make(chan string)
			const threads, each = 4, 12
			for i := range threads {
				go func() {
					done <- Try(p.dir, func(p *Place) {
						for k := range each {
							name := fmt.Sprintf("%d.%d", i, k)
							p.put(name+".new", name)
							p.OK(unix.Rename(p.at(name+".new"), p.at(name)), "rename")
							// All want the same name; one makes it, the others see that.
							fd, err := unix.Open(p.at(fmt.Sprint("all", k)), unix.O_CREAT|unix.O_EXCL|unix.O_WRONLY, 0o644)
							if err == nil {
								_, err = unix.Write(fd, []byte{byte(i)})
								unix.Close(fd)
							}
							if err != nil {
								p.is(unix.EEXIST, err, "create what all want")
							}
						}
					})
				}()
			}
			for range threads {
				if wrong := <-done; wrong != "" {
					p.fail("%s", wrong)
				}
			}
		}, look: func(p *Place) {
			var want []string
			for k := range 12 {
				same(p, p.stat(fmt.Sprint("all", k)).Size, 1, "size of what all wanted")
				want = append(want, fmt.Sprint("all", k))
				for i := range 4 {
					name := fmt.Sprintf("%d.%d", i, k)
					p.holds(name, name)
					want = append(want, name)
				}
			}
			p.list("", want...)
		}},
		{Name: "whiteouts", do: func(p *Place) {
			p.put("a", "a")
			p.OK(unix.Renameat2(unix.AT_FDCWD, p.at("a"), unix.AT_FDCWD, p.at("b"), unix.RENAME_WHITEOUT), "rename")
		}, look: func(p *Place) {
			p.holds("b", "a")
			st := p.stat("a")
			same(p, st.Mode, unix.S_IFCHR, "mode")
			same(p, st.Rdev, 0, "device")
		}},
		// As podman and docker use a directory.
		{Name: "upper layer of an overlay", do: func(p *Place) {
			p.run(`mkdir lower upper work all && mkdir lower/d && echo 1 > lower/d/a && echo 2 > lower/d/b && echo 3 > lower/c
				exec unshare -m sh -ec '
				mount -t tmpfs none lower # so that what is seen there comes from the upper layer
				mkdir lower/d lower/e; echo 1 > lower/d/a; echo 2 > lower/d/b; echo 3 > lower/c
				mount -t overlay none -o lowerdir=lower,upperdir=upper,workdir=work all
				cd all
				rm d/a; echo more >> d/b; mv c f; rmdir e; mkdir e; echo new > e/g; ln f h; chmod 600 f
				test "$(find . | sort | tr "\n" " ")" = ". ./d ./d/b ./e ./e/g ./f ./h "
				test "$(cat d/b f h e/g | tr "\n" " ")" = "2 more 3 3 new "'`)
		}, look: func(p *Place) {
			p.list("upper", "c", "d", "e", "f", "h")
			p.holds("upper/d/b", "2\nmore\n")
			p.xattr("upper/e", "trusted.overlay.opaque", []byte("y"))
			same(p, p.stat("upper/d/a").Mode, unix.S_IFCHR, "mode of what was removed")
		}},
	}...)
}
