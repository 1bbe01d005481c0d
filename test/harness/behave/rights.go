package behave

import (
	"fmt"
	"os"
	"slices"
	"strings"

	"golang.org/x/sys/unix"
)

// Users that nobody is.
var (
	Ann = User{uid: 5001, gid: 5001}
	bob = User{uid: 5002, gid: 5002, groups: []uint32{5100}}
)

func (p *Place) setxattr(name, attr string, value []byte) {
	if err := unix.Lsetxattr(p.at(name), attr, value, 0); err != nil {
		p.fail("set %s of %q: %v", attr, name, err)
	}
}

// xattr demands an attribute's value; nil: there is none.
func (p *Place) xattr(name, attr string, want []byte) {
	b := make([]byte, 1<<16)
	n, err := unix.Lgetxattr(p.at(name), attr, b)
	if want == nil {
		if err != unix.ENODATA {
			p.fail("%s of %q: %d bytes, %v, want none", attr, name, n, err)
		}
		return
	}
	if err != nil || !slices.Equal(b[:n], want) {
		p.fail("%s of %q: %x, %v, want %x", attr, name, b[:max(n, 0)], err, want)
	}
}

func (p *Place) chmod(name string, mode uint32) { p.OK(unix.Chmod(p.at(name), mode), "chmod "+name) }

func (p *Place) chown(name string, u User) {
	p.OK(unix.Lchown(p.at(name), int(u.uid), int(u.gid)), "chown "+name)
}

func init() {
	All = append(All, []Behaviour{
		{Name: "who may what", do: func(p *Place) {
			p.put("f", "x")
			p.chown("f", Ann)
			p.mkdir("d")
			p.put("d/g", "x")
			for _, c := range []struct {
				who              User
				mode             uint32
				read, write, run bool
			}{
				{Ann, 0o700, true, true, true}, {Ann, 0o077, false, false, false}, {Ann, 0o400, true, false, false},
				{bob, 0o770, false, false, false}, {bob, 0o704, true, false, false}, {bob, 0o702, false, true, false},
				{User{uid: 5003, gid: 5003, groups: []uint32{5001}}, 0o750, true, false, true},
				{User{uid: 5003, gid: 5003, groups: []uint32{5001}}, 0o707, false, false, false},
			} {
				p.chmod("f", c.mode)
				p.As(c.who, func() {
					for how, want := range map[uint32]bool{unix.R_OK: c.read, unix.W_OK: c.write, unix.X_OK: c.run} {
						if got := unix.Access(p.at("f"), how) == nil; got != want {
							p.fail("user %d, mode %o: access %d is %v", c.who.uid, c.mode, how, got)
						}
					}
					fd, err := unix.Open(p.at("f"), unix.O_RDONLY, 0)
					same(p, err == nil, c.read, fmt.Sprintf("user %d reads at mode %o", c.who.uid, c.mode))
					if err == nil {
						unix.Close(fd)
					}
				})
			}
			p.As(bob, func() { p.holds("d/g", "x") })
			p.chmod("d", 0o744) // may be listed, not passed
			p.As(bob, func() {
				_, err := os.Stat(p.at("d/g"))
				p.is(unix.EACCES, err, "stat behind a directory that may not be passed")
				p.list("d", "g")
			})
			p.chmod("d", 0o711)
			p.As(bob, func() {
				p.holds("d/g", "x")
				_, err := unix.Open(p.at("d"), unix.O_RDONLY, 0)
				p.is(unix.EACCES, err, "list")
				p.is(unix.EACCES, unix.Unlink(p.at("d/g")), "unlink")
				p.is(unix.EACCES, unix.Mkdir(p.at("d/h"), 0o755), "mkdir")
				p.is(unix.EPERM, unix.Chmod(p.at("d/g"), 0o777), "chmod")
				p.is(unix.EPERM, unix.Chown(p.at("d/g"), 5002, -1), "chown")
			})
			p.chmod("f", 0o600)
		}, look: func(p *Place) {
			p.As(bob, func() {
				_, err := os.ReadFile(p.at("f"))
				p.is(unix.EACCES, err, "read")
				p.holds("d/g", "x")
				_, err = unix.Open(p.at("d"), unix.O_RDONLY, 0)
				p.is(unix.EACCES, err, "list")
			})
		}},
		{Name: "owners and groups", do: func(p *Place) {
			p.put("f", "")
			p.chown("f", bob)
			p.As(bob, func() {
				p.OK(unix.Chown(p.at("f"), -1, 5100), "to a group one is in")
				p.is(unix.EPERM, unix.Chown(p.at("f"), -1, 5001), "to another group")
				p.is(unix.EPERM, unix.Chown(p.at("f"), 5001, -1), "give away")
				p.OK(unix.Chown(p.at("f"), -1, -1), "change nothing")
			})
			p.OK(unix.Symlink("f", p.at("l")), "symlink")
			p.OK(unix.Lchown(p.at("l"), 7, 8), "lchown")
		}, look: func(p *Place) {
			same(p, p.stat("f").Uid, 5002, "owner")
			same(p, p.stat("f").Gid, 5100, "group")
			same(p, p.stat("l").Uid, 7, "owner of the link")
		}},
		{Name: "umask", do: func(p *Place) {
			p.chmod("", 0o777)
			u := Ann
			u.umask = 0o027
			p.As(u, func() {
				p.close(p.open("f", unix.O_CREAT|unix.O_WRONLY, 0o666))
				p.OK(unix.Mkdir(p.at("d"), 0o1777), "mkdir")
				p.OK(unix.Mkfifo(p.at("p"), 0o666), "mkfifo")
				fd, err := unix.Open(p.dir, unix.O_TMPFILE|unix.O_RDWR, 0o666)
				p.OK(err, "O_TMPFILE")
				same(p, p.fstat(fd).Mode&0o7777, 0o640, "mode of a temporary file")
				unix.Close(fd)
			})
		}, look: func(p *Place) {
			p.mode("f", 0o640)
			p.mode("d", 0o1750)
			p.mode("p", 0o640)
			same(p, p.stat("f").Uid, Ann.uid, "owner")
		}},
		{Name: "sticky directories", do: func(p *Place) {
			p.OK(unix.Mkdir(p.at("tmp"), 0o1777), "mkdir")
			p.chmod("tmp", 0o1777)
			p.put("tmp/ann", "")
			p.chown("tmp/ann", Ann)
			p.As(bob, func() {
				p.close(p.open("tmp/bob", unix.O_CREAT|unix.O_WRONLY, 0o644))
				p.is(unix.EPERM, unix.Unlink(p.at("tmp/ann")), "unlink another's")
				p.is(unix.EPERM, unix.Rename(p.at("tmp/ann"), p.at("tmp/x")), "rename another's")
				p.is(unix.EPERM, unix.Rename(p.at("tmp/bob"), p.at("tmp/ann")), "rename over another's")
				p.OK(unix.Rename(p.at("tmp/bob"), p.at("tmp/bob2")), "rename one's own")
			})
		}, look: func(p *Place) {
			p.mode("tmp", 0o1777)
			p.list("tmp", "ann", "bob2")
		}},
		{Name: "groups are inherited", do: func(p *Place) {
			p.mkdir("d")
			p.chown("d", User{uid: 0, gid: 5100})
			p.chmod("d", 0o2777)
			p.As(Ann, func() {
				p.close(p.open("d/f", unix.O_CREAT|unix.O_WRONLY, 0o2775)) // not in that group: no set-group-id
				p.mkdir("d/e", "d/e/e")
				p.OK(unix.Symlink("f", p.at("d/l")), "symlink")
			})
			p.As(bob, func() { p.close(p.open("d/g", unix.O_CREAT|unix.O_WRONLY, 0o2775)) })
		}, look: func(p *Place) {
			for _, n := range []string{"d/f", "d/e", "d/e/e", "d/l", "d/g"} {
				same(p, p.stat(n).Gid, 5100, "group of "+n)
			}
			p.mode("d/e/e", 0o2755)
			p.mode("d/f", 0o775)
			p.mode("d/g", 0o2775)
		}},
		{Name: "set-id bits go", do: func(p *Place) {
			p.put("f", "content")
			p.chown("f", bob)
			p.OK(unix.Chown(p.at("f"), -1, 5100), "chown")
			fd := p.open("f", unix.O_RDWR, 0)
			for what, f := range map[string]func() error{
				"write":     func() error { _, err := unix.Pwrite(fd, []byte("x"), 0); return err },
				"truncate":  func() error { return unix.Ftruncate(fd, 3) },
				"O_TRUNC":   func() error { p.close(p.open("f", unix.O_WRONLY|unix.O_TRUNC, 0)); return nil },
				"fallocate": func() error { return unix.Fallocate(fd, 0, 0, 5000) },
				"chown":     func() error { return unix.Chown(p.at("f"), -1, 5100) },
			} {
				p.chmod("f", 0o6777)
				p.As(bob, func() { p.OK(f(), what) })
				if got := p.stat("f").Mode & 0o7777; got != 0o777 {
					p.fail("mode after %s is %o", what, got)
				}
			}
			p.chmod("f", 0o6777)
			p.pwrite(fd, "by root", 0)
			p.mode("f", 0o6777)
			p.chown("f", Ann) // by root too
			p.mode("f", 0o777)
			p.chmod("f", 0o2666) // mandatory locking once: it stays
			p.chown("f", Ann)
			p.mode("f", 0o2666)
			p.As(Ann, func() { p.OK(unix.Chmod(p.at("f"), 0o6755), "chmod") })
			p.mode("f", 0o6755)
			p.OK(unix.Chown(p.at("f"), -1, 5100), "chown")
			p.As(Ann, func() { p.OK(unix.Chmod(p.at("f"), 0o6755), "chmod") })
			p.mode("f", 0o4755) // not in the group
		}, look: func(p *Place) { p.mode("f", 0o4755) }},
		{Name: "set-id bits and groups", do: func(p *Place) {
			p.put("f", "content")
			p.mkdir("d")
			p.chown("f", User{uid: bob.uid, gid: 5100})
			f, fd := p.at("f"), p.open("f", unix.O_RDWR, 0)
			write := func() error { _, err := unix.Pwrite(fd, []byte("x"), 0); return err }
			opening := func(change func(fd int) error) func() error {
				return func() error {
					own := p.open("f", unix.O_WRONLY, 0)
					defer p.close(own)
					return change(own)
				}
			}
			openAndWrite := opening(func(fd int) error { _, err := unix.Write(fd, []byte("x")); return err })
			openAndGrow := opening(func(fd int) error { return unix.Fallocate(fd, 0, 0, 5000) })
			nothing := func() error { return unix.Chown(f, -1, -1) }
			for _, c := range []struct {
				what string
				by   User
				do   func() error
				// What is left of set-group-id where the group may not execute: it has
				// another meaning there, but not for who is not in the group.
				left uint32
			}{
				{"write by a member", bob, write, 0o2000},
				{"write by a stranger", Ann, write, 0},
				{"open and write by a member", bob, openAndWrite, 0o2000},
				{"open and write by a stranger", Ann, openAndWrite, 0},
				{"open and fallocate by a stranger", Ann, openAndGrow, 0},
				{"ftruncate by a member", bob, func() error { return unix.Ftruncate(fd, 3) }, 0o2000},
				{"ftruncate by a stranger", Ann, func() error { return unix.Ftruncate(fd, 3) }, 0},
				{"truncate by a stranger", Ann, func() error { return unix.Truncate(f, 3) }, 0},
				{"O_TRUNC by a member", bob, func() error { p.close(p.open("f", unix.O_WRONLY|unix.O_TRUNC, 0)); return nil }, 0o2000},
				{"O_TRUNC by a stranger", Ann, func() error { p.close(p.open("f", unix.O_WRONLY|unix.O_TRUNC, 0)); return nil }, 0},
				{"fallocate by a member", bob, func() error { return unix.Fallocate(fd, 0, 0, 5000) }, 0o2000},
				{"fallocate by a stranger", Ann, func() error { return unix.Fallocate(fd, 0, 0, 5000) }, 0},
				{"chown to the same by the owner", bob, func() error { return unix.Chown(f, -1, 5100) }, 0o2000},
				{"chown to nobody by the owner", bob, nothing, 0o2000},
				{"chown to nobody by root", User{}, nothing, 0o2000},
			} {
				for _, mode := range []uint32{0o6777, 0o6767, 0o4767, 0o2777, 0o2767, 0o767} {
					p.OK(unix.Ftruncate(fd, 7), "truncate") // an NFS client omits a truncation to the same size
					p.chmod("f", mode)
					p.As(c.by, func() { p.OK(c.do(), c.what) })
					want := mode &^ 0o6000
					if mode&0o010 == 0 {
						want |= mode & c.left
					}
					if got := p.stat("f").Mode & 0o7777; got != want {
						p.fail("%s: mode %04o becomes %04o, want %04o", c.what, mode, got, want)
					}
				}
			}
			p.chmod("d", 0o6767)
			p.OK(unix.Chown(p.at("d"), -1, -1), "chown of a directory")
			p.chmod("f", 0o6767)
			p.As(Ann, func() { p.OK(write(), "write") })
		}, look: func(p *Place) {
			p.mode("f", 0o767)
			p.mode("d", 0o6767)
		}},
		{Name: "set-id programs", do: func(p *Place) {
			p.run("cp /usr/bin/id id")
			p.chown("id", Ann)
			p.chmod("id", 0o6755)
		}, look: func(p *Place) {
			p.As(bob, func() { same(p, p.run("./id -u"), "5001\n", "effective user") })
		}},
		{Name: "attributes", do: func(p *Place) {
			p.put("f", "")
			p.mkdir("d")
			for i := range 40 {
				p.setxattr("f", fmt.Sprintf("user.n%02d", i), []byte(strings.Repeat("v", i)))
			}
			p.setxattr("d", "user.large", []byte(strings.Repeat("L", 3500)))
			p.setxattr("f", "trusted.t", []byte{0, 1, 2})
			f := p.at("f")
			p.is(unix.EEXIST, unix.Setxattr(f, "user.n00", nil, unix.XATTR_CREATE), "create what exists")
			p.is(unix.ENODATA, unix.Setxattr(f, "user.no", nil, unix.XATTR_REPLACE), "replace what does not")
			p.is(unix.ENODATA, unix.Removexattr(f, "user.no"), "remove what does not")
			p.OK(unix.Removexattr(f, "user.n01"), "remove")
			p.is(unix.EOPNOTSUPP, unix.Setxattr(f, "nowhere.x", nil, 0), "no such name space")
			p.is(unix.ERANGE, unix.Setxattr(f, "user."+strings.Repeat("n", 251), nil, 0), "name of 256 bytes")
			p.is(unix.E2BIG, unix.Setxattr(f, "user.x", make([]byte, 1<<16+1), 0), "value of more than 64 KiB")
			p.OK(unix.Symlink("f", p.at("l")), "symlink")
			p.is(unix.EPERM, unix.Lsetxattr(p.at("l"), "user.x", nil, 0), "user's attribute of a symbolic link")
			p.As(bob, func() {
				p.is(unix.EACCES, unix.Setxattr(f, "user.x", nil, 0), "by another")
				p.is(unix.EPERM, unix.Setxattr(f, "trusted.x", nil, 0), "trusted, by a user")
			})
		}, look: func(p *Place) {
			p.xattr("f", "user.n00", []byte{})
			p.xattr("f", "user.n39", []byte(strings.Repeat("v", 39)))
			p.xattr("f", "user.n01", nil)
			p.xattr("f", "trusted.t", []byte{0, 1, 2})
			p.xattr("d", "user.large", []byte(strings.Repeat("L", 3500)))
			n, err := unix.Getxattr(p.at("f"), "user.n39", nil)
			p.OK(err, "size")
			same(p, n, 39, "size")
			_, err = unix.Getxattr(p.at("f"), "user.n39", make([]byte, 38))
			p.is(unix.ERANGE, err, "too small a buffer")
			_, err = unix.Listxattr(p.at("f"), make([]byte, 38))
			p.is(unix.ERANGE, err, "too small a buffer for the list")
			_, err = unix.Listxattr(p.at("d"), make([]byte, len("user.large\x00")))
			p.OK(err, "list into a buffer that just fits")
			count := func() int {
				b := make([]byte, 4096)
				n, err := unix.Listxattr(p.at("f"), b)
				p.OK(err, "list")
				return strings.Count(string(b[:n]), "\x00")
			}
			same(p, count(), 40, "attributes")
			p.As(bob, func() { same(p, count(), 39, "attributes that a user sees") })
		}},
		{Name: "birth times", do: func(p *Place) {
			p.put("f", "x")
			p.mkdir("d")
			p.OK(unix.Symlink("f", p.at("l")), "symlink")
		}, look: func(p *Place) {
			for _, n := range []string{"f", "d", "l"} {
				var x unix.Statx_t
				p.OK(unix.Statx(unix.AT_FDCWD, p.at(n), unix.AT_SYMLINK_NOFOLLOW, unix.STATX_ALL, &x), "statx")
				p.yes(x.Mask&unix.STATX_BTIME != 0 && x.Btime.Sec > 1e9, "%s has no birth time", n)
				p.yes(x.Btime.Sec <= x.Ctime.Sec, "%s was born after its change", n)
			}
		}},
	}...)
}
