package behave

import (
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

func at(t unix.Timespec) int64 { return t.Nano() }

// moves has f done and demands which times of a name moved: a, m and c; with ? it
// does not matter whether a did.
func (p *Place) moves(name, which string, f func()) {
	before := p.stat(name)
	time.Sleep(12 * time.Millisecond) // more than ext4's clock takes for a step
	f()
	after := p.stat(name)
	for _, x := range []struct {
		is            string
		before, after unix.Timespec
	}{{"a", before.Atim, after.Atim}, {"m", before.Mtim, after.Mtim}, {"c", before.Ctim, after.Ctim}} {
		if x.is == "a" && strings.Contains(which, "?") {
			continue
		}
		if moved := at(x.after) > at(x.before); moved != strings.Contains(which, x.is) || at(x.after) < at(x.before) {
			p.fail("%stime of %q went from %d to %d", x.is, name, at(x.before), at(x.after))
		}
	}
}

func init() {
	All = append(All, []Behaviour{
		{Name: "times of changes", do: func(p *Place) {
			p.put("f", "content")
			p.mkdir("d")
			fd := p.open("f", unix.O_RDWR, 0)
			f := p.at("f")
			p.moves("f", "mc", func() { p.pwrite(fd, "x", 0) })
			p.moves("f", "mc", func() { p.OK(unix.Ftruncate(fd, 3), "truncate") })
			p.moves("f", "mc", func() { p.OK(unix.Fallocate(fd, 0, 0, 5000), "fallocate") })
			p.moves("f", "c", func() { p.OK(unix.Chmod(f, 0o600), "chmod") })
			p.moves("f", "c", func() { p.OK(unix.Chown(f, 1, 1), "chown") })
			p.moves("f", "c", func() { p.setxattr("f", "user.x", nil) })
			p.moves("f", "c", func() { p.OK(unix.Link(f, p.at("g")), "link") })
			p.moves("f", "c", func() { p.OK(unix.Unlink(p.at("g")), "unlink") })
			p.moves("d", "mc", func() { p.OK(unix.Rename(f, p.at("d/f")), "rename") })
			before := p.stat("d/f")
			time.Sleep(12 * time.Millisecond)
			p.OK(unix.Rename(p.at("d/f"), f), "rename")
			p.yes(at(p.stat("f").Ctim) > at(before.Ctim), "rename does not move the ctime")
			p.moves("d", "mc", func() { p.put("d/x", "") })
			p.moves("d", "", func() { p.put("d/x", "more") })
			p.moves("d", "mc", func() { p.OK(unix.Unlink(p.at("d/x")), "unlink") })
			p.moves("f", "", func() { p.pwrite(fd, "", 0) })
			p.moves("f", "", func() { p.OK(unix.Fsync(fd), "fsync") })
		}},
		{Name: "times of mapped stores", do: func(p *Place) {
			p.put("f", strings.Repeat("x", 5000))
			// Whether a store reads its page first is the kernel's affair.
			m := p.mmap(p.open("f", unix.O_RDWR, 0), 5000, rw, unix.MAP_SHARED)
			p.moves("f", "mc?", func() {
				m[1] = 'y'
				p.OK(unix.Msync(m, unix.MS_SYNC), "msync")
			})
			p.moves("f", "mc?", func() {
				m[1] = 'z'
				p.OK(unix.Msync(m, unix.MS_SYNC), "msync")
			})
		}},
		{Name: "times that are set", do: func(p *Place) {
			p.put("f", "")
			p.OK(unix.Symlink("f", p.at("l")), "symlink")
			set := func(name string, a, m unix.Timespec) error {
				return unix.UtimesNanoAt(unix.AT_FDCWD, p.at(name), []unix.Timespec{a, m}, unix.AT_SYMLINK_NOFOLLOW)
			}
			p.OK(set("f", unix.Timespec{Sec: 1, Nsec: 123456789}, unix.Timespec{Sec: 1 << 33, Nsec: 999999999}), "set times")
			p.OK(set("l", unix.Timespec{Sec: -100, Nsec: 5}, unix.Timespec{Sec: 3}), "set a link's")
			p.moves("f", "c", func() {
				p.OK(set("f", unix.Timespec{Nsec: unix.UTIME_OMIT}, unix.Timespec{Sec: 1 << 33, Nsec: 999999999}), "set one")
			})
			p.put("g", "")
			p.chmod("g", 0o666)
			p.As(Ann, func() {
				now := unix.Timespec{Nsec: unix.UTIME_NOW}
				p.OK(set("g", now, now), "now, by one who may write")
				p.is(unix.EPERM, set("g", unix.Timespec{Sec: 1}, now), "another time")
				p.is(unix.EACCES, set("f", now, now), "now, by one who may not")
			})
		}, look: func(p *Place) {
			st := p.stat("f")
			same(p, at(st.Atim), 1_123456789, "atime")
			same(p, at(st.Mtim), 1<<33*1_000_000_000+999999999, "mtime")
			st = p.stat("l")
			same(p, st.Atim.Sec, -100, "atime of the link")
			same(p, at(st.Mtim), 3_000_000_000, "mtime of the link")
		}},
	}...)
}
