package behave

import (
	"bytes"
	"fmt"
	"os"
	"strings"
	"sync/atomic"

	"golang.org/x/sys/unix"
)

// pwrite writes all of b.
func (p *Place) pwrite(fd int, b string, off int64) {
	n, err := unix.Pwrite(fd, []byte(b), off)
	if err != nil || n != len(b) {
		p.fail("write %d bytes at %d: %d, %v", len(b), off, n, err)
	}
	p.advanced.Store(true)
}

func (p *Place) pread(fd, n int, off int64) string {
	b := make([]byte, n)
	n, err := unix.Pread(fd, b, off)
	if err != nil {
		p.fail("read at %d: %v", off, err)
	}
	return string(b[:n])
}

// mmap maps a file's beginning until the behaviour ends.
func (p *Place) mmap(fd, size, prot, flags int) []byte {
	m, err := unix.Mmap(fd, 0, size, prot, flags)
	if err != nil {
		p.fail("mmap: %v", err)
	}
	p.end = append(p.end, func() { unix.Munmap(m) })
	return m
}

const rw = unix.PROT_READ | unix.PROT_WRITE

func init() {
	All = append(All, []Behaviour{
		{Name: "truncation at open", do: func(p *Place) {
			for _, flags := range []int{unix.O_WRONLY, unix.O_RDWR, unix.O_RDONLY} {
				name := fmt.Sprint("f", flags)
				p.put(name, "something")
				fd := p.open(name, flags|unix.O_TRUNC, 0)
				same(p, p.fstat(fd).Size, 0, "size by "+name)
				same(p, p.stat(name).Size, 0, "size of "+name)
				p.put("c"+name, "something")
				same(p, p.fstat(p.open("c"+name, flags|unix.O_TRUNC|unix.O_CREAT, 0o644)).Size, 0, "size with O_CREAT")
			}
		}, look: func(p *Place) {
			for i := range 3 {
				p.holds(fmt.Sprint("f", i), "")
				p.holds(fmt.Sprint("cf", i), "")
			}
		}},
		{Name: "truncation", do: func(p *Place) {
			p.put("f", strings.Repeat("x", 10_000))
			fd := p.open("f", unix.O_RDWR, 0)
			p.OK(unix.Ftruncate(fd, 5_000), "shrink")
			p.OK(unix.Ftruncate(fd, 9_000), "grow")
			same(p, p.pread(fd, 10_000, 0), strings.Repeat("x", 5_000)+strings.Repeat("\x00", 4_000), "content")
			p.OK(unix.Truncate(p.at("f"), 3), "by path")
			p.pwrite(fd, "y", 6)
			r := p.open("f", unix.O_RDONLY, 0)
			p.is(unix.EINVAL, unix.Ftruncate(r, 0), "through a descriptor for reading")
			p.is(unix.EINVAL, unix.Ftruncate(fd, -1), "to less than nothing")
		}, look: func(p *Place) { p.holds("f", "xxx\x00\x00\x00y") }},
		{Name: "writes beside a mapping", do: func(p *Place) {
			p.put("f", strings.Repeat("\x00", 4096))
			m := p.mmap(p.open("f", unix.O_RDWR, 0), 4096, rw, unix.MAP_SHARED)
			var over atomic.Bool
			ended := make(chan struct{})
			go func() { // the second half, in a page that comes back whole
				defer close(ended)
				for ; !over.Load(); m[4095] = 1 {
					m[2048]++
				}
			}()
			defer func() { over.Store(true); <-ended }()
			w, r := p.open("f", unix.O_WRONLY, 0), p.open("f", unix.O_RDONLY, 0)
			for i := range 1000 {
				text := fmt.Sprintf("%08d", i)
				p.pwrite(w, text, 0)
				if got := p.pread(r, 8, 0); got != text {
					p.fail("%q was written and %q is read", text, got)
				}
			}
		}, look: func(p *Place) {
			same(p, p.pread(p.open("f", unix.O_RDONLY, 0), 8, 0), "00000999", "what was written last")
		}},
		{Name: "holes", do: func(p *Place) {
			fd := p.open("f", unix.O_RDWR|unix.O_CREAT, 0o644)
			const mib = 1 << 20
			p.pwrite(fd, strings.Repeat("a", mib), 0)
			p.pwrite(fd, strings.Repeat("b", 4096), 5<<30)
			p.OK(unix.Fsync(fd), "fsync")
			same(p, p.fstat(fd).Size, 5<<30+4096, "size")
			p.yes(p.fstat(fd).Blocks*512 < 4*mib, "%d bytes are allocated", p.fstat(fd).Blocks*512)
			p.OK(unix.Fallocate(fd, unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, mib/4, mib/4), "punch")
			p.OK(unix.Fsync(fd), "fsync")
		}, look: func(p *Place) {
			fd := p.open("f", unix.O_RDONLY, 0)
			const mib = 1 << 20
			for _, s := range []struct {
				off, want int64
				whence    int
			}{
				{0, 0, unix.SEEK_DATA}, {0, mib / 4, unix.SEEK_HOLE}, {mib / 4, mib / 2, unix.SEEK_DATA},
				{mib / 2, mib, unix.SEEK_HOLE}, {mib, 5 << 30, unix.SEEK_DATA}, {5 << 30, 5<<30 + 4096, unix.SEEK_HOLE},
			} {
				got, err := unix.Seek(fd, s.off, s.whence)
				p.OK(err, "seek")
				same(p, got, s.want, fmt.Sprintf("seek from %d by %d", s.off, s.whence))
			}
			_, err := unix.Seek(fd, 5<<30+4096, unix.SEEK_DATA)
			p.is(unix.ENXIO, err, "data after the end")
			same(p, p.pread(fd, 4, mib/4-2), "aa\x00\x00", "at the hole's edge")
			same(p, p.pread(fd, 4, mib-2), "aa\x00\x00", "at the other's")
			same(p, p.pread(fd, 9000, 5<<30-2), "\x00\x00"+strings.Repeat("b", 4096), "at the end")
		}},
		{Name: "fallocate", do: func(p *Place) {
			fd := p.open("f", unix.O_RDWR|unix.O_CREAT, 0o644)
			p.pwrite(fd, strings.Repeat("x", 8192), 0)
			p.OK(unix.Fallocate(fd, unix.FALLOC_FL_KEEP_SIZE, 0, 1<<20), "keep the size")
			same(p, p.fstat(fd).Size, 8192, "size")
			p.OK(unix.Fallocate(fd, 0, 0, 20_000), "grow")
			same(p, p.fstat(fd).Size, 20_000, "size")
			p.OK(unix.Fallocate(fd, unix.FALLOC_FL_ZERO_RANGE, 1000, 1000), "zero")
			p.OK(unix.Fallocate(fd, unix.FALLOC_FL_ZERO_RANGE, 19_000, 11_000), "zero beyond the end")
			same(p, p.fstat(fd).Size, 30_000, "size")
			p.is(unix.EINVAL, unix.Fallocate(fd, 0, 0, 0), "nothing")
			p.is(unix.EOPNOTSUPP, unix.Fallocate(fd, unix.FALLOC_FL_PUNCH_HOLE, 0, 10), "punch without keeping the size")
			r := p.open("f", unix.O_RDONLY, 0)
			p.is(unix.EBADF, unix.Fallocate(r, 0, 0, 10), "through a descriptor for reading")
		}, look: func(p *Place) {
			p.holds("f", strings.Repeat("x", 1000)+strings.Repeat("\x00", 1000)+strings.Repeat("x", 8192-2000)+strings.Repeat("\x00", 30_000-8192))
		}},
		{Name: "appending", do: func(p *Place) {
			done := make(chan string)
			for i := range 4 {
				go func() {
					done <- Try(p.dir, func(p *Place) {
						fd := p.open("f", unix.O_WRONLY|unix.O_APPEND|unix.O_CREAT, 0o644)
						for k := range 50 {
							line := fmt.Sprintf("%d %2d\n", i, k)
							n, err := unix.Write(fd, []byte(line))
							p.OK(err, "write")
							same(p, n, len(line), "bytes written")
						}
					})
				}()
			}
			for range 4 {
				if wrong := <-done; wrong != "" {
					p.fail("%s", wrong)
				}
			}
			fd := p.open("f", unix.O_RDWR|unix.O_APPEND, 0)
			p.pwrite(fd, "last\n", 0) // Linux appends all the same
			off, err := unix.Seek(fd, 0, unix.SEEK_CUR)
			p.OK(err, "seek")
			same(p, off, 0, "offset after pwrite")
			_, err = unix.Write(fd, []byte("end\n"))
			p.OK(err, "write")
			off, err = unix.Seek(fd, 0, unix.SEEK_CUR)
			p.OK(err, "seek")
			same(p, off, 4*50*5+9, "offset after write")
		}, look: func(p *Place) {
			b, err := os.ReadFile(p.at("f"))
			p.OK(err, "read")
			next := [4]int{}
			lines := strings.Split(string(b), "\n")
			same(p, len(lines), 203, "lines")
			for _, l := range lines[:200] {
				var i, k int
				_, err := fmt.Sscanf(l, "%d %d", &i, &k)
				p.OK(err, l)
				same(p, k, next[i], "line of writer")
				next[i]++
			}
			same(p, lines[200]+lines[201], "lastend", "the last lines")
		}},
		{Name: "copying ranges", do: func(p *Place) {
			p.put("f", strings.Repeat("0123456789", 20_000))
			from, to := p.open("f", unix.O_RDWR, 0), p.open("g", unix.O_RDWR|unix.O_CREAT, 0o644)
			off, at := int64(5), int64(3)
			for left := 150_000; left > 0; {
				n, err := unix.CopyFileRange(from, &off, to, &at, left, 0)
				p.OK(err, "copy_file_range")
				p.yes(n > 0, "nothing was copied")
				left -= n
			}
			off = 200_000
			n, err := unix.CopyFileRange(from, &off, to, &at, 10, 0)
			p.OK(err, "copy from the end")
			same(p, n, 0, "bytes from the end")
			a, b := int64(0), int64(5)
			_, err = unix.CopyFileRange(from, &a, from, &b, 100, 0)
			p.is(unix.EINVAL, err, "ranges that overlap")
			_, err = unix.Sendfile(to, from, &a, 7)
			p.OK(err, "sendfile")
		}, look: func(p *Place) {
			p.holds("g", "0123456"+strings.Repeat("0123456789", 15_001)[9:][:150_003-7])
		}},
		{Name: "direct", do: func(p *Place) {
			fd := p.open("f", unix.O_RDWR|unix.O_CREAT|unix.O_DIRECT, 0o644)
			m, err := unix.Mmap(-1, 0, 1<<16, rw, unix.MAP_ANON|unix.MAP_PRIVATE) // aligned
			p.OK(err, "mmap")
			defer unix.Munmap(m)
			copy(m, bytes.Repeat([]byte("direct! "), 1<<13))
			n, err := unix.Pwrite(fd, m, 0)
			p.OK(err, "write")
			same(p, n, 1<<16, "bytes written")
			cached := p.open("f", unix.O_RDWR, 0)
			same(p, p.pread(cached, 8, 1<<15), "direct! ", "what is read through the cache")
			p.pwrite(cached, "cached! ", 1<<15)
			clear(m)
			n, err = unix.Pread(fd, m, 1<<15)
			p.OK(err, "read")
			same(p, n, 1<<15, "bytes read")
			same(p, string(m[:16]), "cached! direct! ", "what is read past the cache")
		}, look: func(p *Place) {
			b, err := os.ReadFile(p.at("f"))
			p.OK(err, "read")
			same(p, string(b[1<<15-8:][:24]), "direct! cached! direct! ", "content")
		}},
		{Name: "shared mappings", do: func(p *Place) {
			p.put("f", strings.Repeat("x", 10_000))
			fd := p.open("f", unix.O_RDWR, 0)
			a := p.mmap(fd, 10_000, rw, unix.MAP_SHARED)
			b := p.mmap(p.open("f", unix.O_RDONLY, 0), 10_000, unix.PROT_READ, unix.MAP_SHARED)
			a[5000] = 'm'
			same(p, b[5000], 'm', "through the other mapping")
			same(p, p.pread(fd, 1, 5000), "m", "by read")
			p.pwrite(fd, "w", 6000)
			same(p, b[6000], 'w', "a write, through a mapping")
			p.pwrite(fd, string(a[4999:5002]), 0)
			// A write from a mapping of the very page that it goes to.
			n, err := unix.Pwrite(fd, a[5000:5004], 5010)
			p.OK(err, "write from the mapping")
			same(p, n, 4, "bytes written")
			same(p, p.stat("f").Size, 10_000, "size")
			a[9999] = 'e'
			a[10_000-1-4096] = 'm'
			p.OK(unix.Msync(a, unix.MS_SYNC), "msync")
			_, err = unix.Mmap(p.open("f", unix.O_RDONLY, 0), 0, 4096, rw, unix.MAP_SHARED)
			p.is(unix.EACCES, err, "map for writing what is open for reading")
		}, look: func(p *Place) {
			want := []byte(strings.Repeat("x", 10_000))
			copy(want, "xmx")
			want[5000], want[6000], want[5010], want[9999], want[5903] = 'm', 'w', 'm', 'e', 'm'
			p.holds("f", string(want))
		}},
		{Name: "mapped, closed, written back", do: func(p *Place) {
			p.put("f", strings.Repeat("x", 5000))
			fd, err := unix.Open(p.at("f"), unix.O_RDWR, 0)
			p.OK(err, "open")
			m, err := unix.Mmap(fd, 0, 5000, rw, unix.MAP_SHARED)
			p.OK(err, "mmap")
			p.OK(unix.Close(fd), "close")
			copy(m[4090:], "after the close")
			p.OK(unix.Munmap(m), "munmap")
		}, look: func(p *Place) {
			p.holds("f", strings.Repeat("x", 4090)+"after the close"+strings.Repeat("x", 5000-4105))
		}},
		{Name: "private mappings", do: func(p *Place) {
			p.put("f", strings.Repeat("x", 5000))
			m := p.mmap(p.open("f", unix.O_RDONLY, 0), 5000, rw, unix.MAP_PRIVATE)
			m[4] = 'p'
			same(p, m[5], 'x', "the rest of the page")
		}, look: func(p *Place) { p.holds("f", strings.Repeat("x", 5000)) }},
		{Name: "programs", do: func(p *Place) {
			p.run("cp /bin/sleep sleep && cp /bin/echo echo && printf '#!/bin/sh\necho script $1\n' > script && chmod 755 script")
			same(p, p.run("./echo hello; ./script x"), "hello\nscript x\n", "output")
			p.run(`./sleep 60 & pid=$!
			until test "$(cat /proc/$pid/comm)" = sleep; do :; done
			out=$(sh -c 'echo x > sleep' 2>&1); code=$?; kill $pid
			case $code,$out in 0,*) echo written; exit 1;; *"Text file busy"*) ;; *) echo "$out"; exit 1;; esac`)
			fd := p.open("echo", unix.O_WRONLY, 0)
			_, err := p.command("./echo")
			p.is(unix.ETXTBSY, err, "run what is open for writing")
			p.close(fd)
		}, look: func(p *Place) {
			same(p, p.run("./echo hello; ./script x"), "hello\nscript x\n", "output")
		}},
		{Name: "vectors and flags", do: func(p *Place) {
			fd := p.open("f", unix.O_RDWR|unix.O_CREAT|unix.O_DSYNC, 0o644)
			n, err := unix.Pwritev(fd, [][]byte{[]byte("one "), []byte("two "), []byte("three")}, 3)
			p.OK(err, "pwritev")
			same(p, n, 13, "bytes")
			_, err = unix.Pwritev2(fd, [][]byte{[]byte("!")}, 0, 0x10) // RWF_APPEND
			p.OK(err, "pwritev2 with RWF_APPEND")
			a, b := make([]byte, 4), make([]byte, 100)
			n, err = unix.Preadv(fd, [][]byte{a, b}, 3)
			p.OK(err, "preadv")
			same(p, string(a)+string(b[:n-4]), "one two three!", "content")
			n, err = unix.Write(fd, nil)
			p.OK(err, "write of nothing")
			same(p, n, 0, "bytes")
		}, look: func(p *Place) { p.holds("f", "\x00\x00\x00one two three!") }},
		{Name: "syncing", do: func(p *Place) {
			fd := p.open("f", unix.O_WRONLY|unix.O_CREAT, 0o644)
			p.pwrite(fd, "x", 0)
			p.OK(unix.Fsync(fd), "fsync")
			p.OK(unix.Fdatasync(fd), "fdatasync")
			p.OK(unix.Fsync(p.open("f", unix.O_RDONLY, 0)), "fsync of a descriptor for reading")
			dir := p.open("", unix.O_RDONLY, 0)
			p.OK(unix.Fsync(dir), "fsync of a directory")
			p.OK(unix.Syncfs(dir), "syncfs")
			p.OK(unix.SyncFileRange(fd, 0, 0, unix.SYNC_FILE_RANGE_WRITE), "sync_file_range")
		}},
		{Name: "descriptors keep their rights", do: func(p *Place) {
			p.put("f", "x")
			fd := p.open("f", unix.O_RDWR, 0)
			p.As(User{uid: 1234, gid: 1234}, func() {
				p.is(unix.EACCES, unix.Access(p.at("f"), unix.W_OK), "access by another")
				p.pwrite(fd, "y", 1)
				p.OK(unix.Ftruncate(fd, 5), "truncate")
				same(p, p.pread(fd, 10, 0), "xy\x00\x00\x00", "content")
			})
			_, err := unix.Write(p.open("f", unix.O_RDONLY, 0), []byte("x"))
			p.is(unix.EBADF, err, "write to a descriptor for reading")
			_, err = unix.Read(p.open("f", unix.O_WRONLY, 0), make([]byte, 1))
			p.is(unix.EBADF, err, "read from a descriptor for writing")
			path := p.open("f", unix.O_PATH, 0)
			_, err = unix.Read(path, make([]byte, 1))
			p.is(unix.EBADF, err, "read from O_PATH")
			same(p, p.fstat(path).Size, 5, "size by O_PATH")
		}},
		{Name: "many small and some large", do: func(p *Place) {
			fd := p.open("f", unix.O_RDWR|unix.O_CREAT, 0o644)
			want := make([]byte, 3<<20)
			x := uint32(1)
			for range 300 {
				x = x*1664525 + 1013904223
				off, n := int(x>>8)%(3<<20), 1+int(x%9000)
				n = min(n, len(want)-off)
				for i := range n {
					want[off+i] = byte(x >> (i % 24))
				}
				p.pwrite(fd, string(want[off:off+n]), int64(off))
			}
			p.pwrite(fd, "end", 3<<20)
			got := p.pread(fd, 3<<20, 0)
			p.yes(got == string(want), "what is read is not what was written")
			p.OK(os.WriteFile(p.at("g"), append(want, "end"...), 0o644), "write in one piece")
		}, look: func(p *Place) { p.run("cmp f g") }},
		{Name: "file system's numbers", do: func(p *Place) {
			var s unix.Statfs_t
			p.OK(unix.Statfs(p.dir, &s), "statfs")
			same(p, s.Namelen, 255, "longest name")
			p.yes(s.Bavail > 0 && s.Bavail <= s.Bfree && s.Bfree <= s.Blocks && s.Ffree > 0, "statfs: %+v", s)
			p.yes(p.stat("").Dev == p.stat("..").Dev, "device numbers differ")
		}},
		{Name: "thousands of open files", do: func(p *Place) {
			for i := range 20 {
				p.put(fmt.Sprint("f", i), fmt.Sprint(i))
			}
			var fds []int
			for i := range 1000 {
				fds = append(fds, p.open(fmt.Sprint("f", i%20), []int{unix.O_RDONLY, unix.O_RDWR}[i%2], 0))
			}
			for i, fd := range fds {
				if i%7 == 0 {
					same(p, p.pread(fd, 10, 0), fmt.Sprint(i%20), "content")
				}
			}
		}},
		{Name: "foreign ioctls", do: func(p *Place) {
			p.put("f", "x")
			_, err := unix.IoctlGetTermios(p.open("f", unix.O_RDONLY, 0), unix.TCGETS)
			p.is(unix.ENOTTY, err, "is it a terminal")
		}},
	}...)
}
