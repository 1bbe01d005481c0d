package behave

import (
	"os"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

func init() {
	All = append(All, []Behaviour{
		{Name: "times of access", do: func(p *Place) {
			p.put("f", strings.Repeat("x", 5000))
			p.put("g", strings.Repeat("x", 5000))
			p.mkdir("d", "d/e")
			p.OK(unix.Symlink("f", p.at("l")), "symlink")
			p.run("cp /bin/true true")
			time.Sleep(12 * time.Millisecond)
			read := func(name string, flags int) func() {
				return func() {
					fd := p.open(name, unix.O_RDONLY|flags, 0)
					p.pread(fd, 10, 0)
					p.close(fd)
				}
			}
			p.moves("f", "", func() { p.close(p.open("f", unix.O_RDONLY, 0)) })
			p.moves("f", "", read("f", unix.O_NOATIME))
			p.moves("f", "a", read("f", 0))
			p.moves("f", "", read("f", 0)) // relatime: it is newer than the last change
			p.put("f", "changed")
			p.moves("f", "a", read("f", 0))
			p.chmod("f", 0o600)
			p.moves("f", "a", read("f", 0))
			old := unix.Timespec{Sec: time.Now().Unix() - 25*3600}
			p.OK(unix.UtimesNanoAt(unix.AT_FDCWD, p.at("f"), []unix.Timespec{old, {Sec: 1}}, 0), "set times")
			p.moves("f", "a", read("f", 0))
			p.moves("g", "a", func() {
				m := p.mmap(p.open("g", unix.O_RDONLY, 0), 5000, unix.PROT_READ, unix.MAP_PRIVATE)
				same(p, m[7], 'x', "mapped")
			})
			p.moves("d", "a", func() { p.list("d", "e") })
			p.moves("d", "", func() { p.list("d", "e") })
			p.moves("l", "a", func() { _, err := os.Readlink(p.at("l")); p.OK(err, "readlink") })
			p.moves("true", "a", func() { p.run("./true") })
		}},
	}...)
}
