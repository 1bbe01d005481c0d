package client

import (
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// reader is a directory that a program has open.
type reader struct {
	t  testing.TB
	fd int
}

func (w *world) reader(path string) reader {
	fd, err := unix.Open(path, unix.O_RDONLY|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	if err != nil {
		w.t.Error(err)
	}
	return reader{w.t, fd}
}

func (r reader) close() { unix.Close(r.fd) }

// next returns the next names that fit into so many bytes; none at the end.
func (r reader) next(size int) (names []string) {
	buf := make([]byte, size)
	for len(names) == 0 {
		n, err := unix.Getdents(r.fd, buf)
		if err != nil {
			r.t.Error(err)
		}
		if n <= 0 {
			break
		}
		_, _, names = unix.ParseDirent(buf[:n], -1, nil)
	}
	return names
}

// rest returns all names from where it is.
func (r reader) rest(size int) (all []string) {
	for names := r.next(size); len(names) > 0; names = r.next(size) {
		all = append(all, names...)
	}
	return all
}

func (r reader) seek(to int64, whence int) int64 {
	at, err := unix.Seek(r.fd, to, whence)
	if err != nil {
		r.t.Error(err)
	}
	return at
}

// keeping returns a mount whose kernel lists a directory of so many files without asking, and another node.
func keeping(t *testing.T, files int) (w *world, a *mounted, b *Client, d ids.Inode, path string) {
	w = newWorld(t)
	a, b = w.mount(w.client(1)), w.client(2)
	if !a.mount.ExpiresNames() {
		t.Skip("this kernel is promised no names")
	}
	d, _ = w.many(a.Client, "d", files)
	w.ok(a.flusher.settle(w.ctx, who))
	_, err := b.Lookup(w.ctx, who, ids.RootInode, "d")
	w.ok(err)
	path = filepath.Join(a.dir, "d")
	w.kept(a, d, path)
	return w, a, b, d, path
}

// kept waits until the kernel lists a directory without asking.
func (w *world) kept(a *mounted, d ids.Inode, path string) {
	w.t.Helper()
	w.until(func() bool {
		a.forgive(d)
		before := a.listings.Load()
		r := w.reader(path)
		defer r.close()
		return len(r.rest(4096)) > 0 && a.listings.Load() == before
	})
}

// forgive has it be long ago that another node asked for a directory.
func (c *Client) forgive(d ids.Inode) {
	in := c.inodes.get(d)
	in.mu.Lock()
	in.names.promised.ended = 0
	in.mu.Unlock()
}

// The kernel knows of a change by the directory's time only, and programs put that back.
func TestKeptListingIsTakenBack(t *testing.T) {
	t.Parallel()
	w, a, b, d, path := keeping(t, 5)
	was, err := a.GetAttr(w.ctx, who, d)
	w.ok(err)
	r := w.reader(path)
	defer r.close()
	for i := range 3 { // the first time under a lease, then without
		r.rest(4096)
		name := fmt.Sprint("new", i)
		_, err = b.Mkdir(w.ctx, who, d, name, 0o755)
		w.ok(err)
		_, err = b.SetAttr(w.ctx, who, d, 0, vfs.SetAttr{Mask: meta.SetMtime, Mtime: was.Attr.Mtime})
		w.ok(err)
		r.seek(0, unix.SEEK_SET)
		if got := r.rest(4096); !slices.Contains(got, name) {
			t.Errorf("%s is not among %v", name, got)
		}
	}
}

// A program is in the middle of the kernel's listing when that is replaced by another's, or goes.
func TestKeptListingChangesUnderAReader(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Files)
	t.Parallel()
	for _, local := range []bool{true, false} {
		w, a, b, d, path := keeping(t, 50)
		slow, other := w.reader(path), w.reader(path)
		got := slow.next(200)
		for _, name := range got {
			if local {
				w.ok(unix.Unlink(filepath.Join(path, name)))
			} else {
				w.ok(b.Unlink(w.ctx, who, d, name))
			}
		}
		a.forgive(d)
		if n := len(other.rest(4096)); n != 50-len(got) {
			t.Errorf("%d names when %d of 50 are removed", n, len(got))
		}
		if got = append(got, slow.rest(200)...); len(slices.Compact(got)) != 50 {
			t.Errorf("listed: %v", got)
		}
		slow.close()
		other.close()
	}
}

// An NFS server goes on with each part of a listing through a new handle.
func TestListingGoesOnInAnotherHandle(t *testing.T) {
	t.Parallel()
	w, _, _, _, path := keeping(t, 50)
	idle := w.reader(path)
	defer idle.close()
	var got []string
	for at := int64(0); ; {
		r := w.reader(path)
		r.seek(at, unix.SEEK_SET)
		names := r.next(200)
		at = r.seek(0, unix.SEEK_CUR)
		r.close()
		if len(names) == 0 {
			break
		}
		got = append(got, names...)
		w.ok(unix.Chmod(path, 0o755)) // the next handle does not share the listing
	}
	if len(slices.Compact(got)) != 50 {
		t.Errorf("listed: %v", got)
	}
}

// A program goes on from a cookie that the kernel's listing does not have. It is not told that there is
// no more, also where that listing would end with a page.
func TestUnknownCookieIsNoEnd(t *testing.T) {
	t.Parallel()
	files := os.Getpagesize()/32 - 2 // with "." and ".."
	w, _, _, _, path := keeping(t, files-1)
	r := w.reader(path)
	got := r.next(200)
	at := r.seek(0, unix.SEEK_CUR)
	r.close()
	w.ok(unix.Mknod(filepath.Join(path, "last"), syscall.S_IFREG|0o644, 0))
	for range 3 {
		r = w.reader(path)
		r.rest(4096)
		r.close()
	}
	r = w.reader(path)
	defer r.close()
	r.seek(at, unix.SEEK_SET)
	if got = append(got, r.rest(4096)...); len(got) != files {
		t.Errorf("%d of %d names", len(got), files)
	}
}

func TestKeptListingOfAMovedDirectory(t *testing.T) {
	t.Parallel()
	w, a, _, d, path := keeping(t, 5)
	to := filepath.Join(a.dir, "to")
	w.ok(unix.Mkdir(to, 0o755))
	w.kept(a, d, path)
	r := w.reader(path)
	defer r.close()
	var st unix.Stat_t
	w.ok(unix.Stat(to, &st))
	w.ok(unix.Rename(path, filepath.Join(to, "d")))
	buf := make([]byte, 4096)
	_, err := unix.Getdents(r.fd, buf)
	const second = 24 // bytes that "." takes
	if w.ok(err); binary.NativeEndian.Uint64(buf[second:]) != st.Ino {
		t.Errorf(`".." is %d, want %d`, binary.NativeEndian.Uint64(buf[second:]), st.Ino)
	}
}

// Programs list a directory in pieces, anew and again from the start, while names come and go here and on
// another node. Each finds once what was there all the time, and nothing that had gone.
func TestKeptListingsUnderChanges(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Files)
	const files = 120
	seed := ownSeed(t)
	w, a, b, d, path := keeping(t, files)
	var begun, done atomic.Int64 // renames of one more name, a0 to a1 and so on
	w.ok(unix.Mknod(filepath.Join(path, "a0"), syscall.S_IFREG|0o644, 0))
	var over atomic.Bool
	var lists atomic.Int64
	var wg sync.WaitGroup
	for i := range uint64(3) {
		wg.Go(func() {
			rnd := rand.New(rand.NewPCG(seed, i))
			for !over.Load() && !t.Failed() {
				r := w.reader(path)
				for range 1 + rnd.IntN(2) {
					first := done.Load()
					r.seek(0, unix.SEEK_SET)
					got := r.rest(100 + rnd.IntN(5000))
					last := begun.Load()
					var n int64
					if len(got) > 0 {
						fmt.Sscanf(got[0], "a%d", &n)
					}
					if len(got) != files+1 || len(slices.Compact(got)) != files+1 || n < first || n > last {
						t.Errorf("between renames %d and %d: %v", first, last, got)
					}
					lists.Add(1)
				}
				r.close()
			}
		})
	}
	rnd := rand.New(rand.NewPCG(seed, 9))
	for i := range int64(many(40, 2000)) {
		from, to := fmt.Sprint("a", i), fmt.Sprint("a", i+1)
		begun.Add(1)
		if i%16 == 15 {
			w.ok(b.Rename(w.ctx, who, d, from, d, to, 0))
		} else {
			w.ok(unix.Rename(filepath.Join(path, from), filepath.Join(path, to)))
		}
		done.Add(1)
		a.forgive(d)
		next := lists.Load() + rnd.Int64N(20)
		w.until(func() bool { return lists.Load() >= next || t.Failed() })
	}
	over.Store(true)
	wg.Wait()
}
