package txfs

import (
	"fmt"
	"hash/crc32"
	"math/rand/v2"
	"os"
	"path"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/fs/meta"
)

func digest(b []byte) string { return fmt.Sprint(len(b), crc32.ChecksumIEEE(b)) }

// reference does actions in a directory of the local file system.
type reference struct {
	dir   string
	slots [2]int
}

func (r *reference) release() {
	for i, fd := range r.slots {
		unix.Close(fd)
		r.slots[i] = -1
	}
}

func (r *reference) do(a action) (string, error) {
	p, to, fd := filepath.Join(r.dir, a.path), filepath.Join(r.dir, a.to), r.slots[a.slot]
	var st unix.Stat_t
	switch a.verb {
	case "open", "tmpfile":
		opened, err := unix.Open(p, unix.O_RDWR|map[string]int{"open": unix.O_CREAT, "tmpfile": unix.O_TMPFILE}[a.verb], 0o600)
		if err == nil {
			unix.Close(fd)
			r.slots[a.slot] = opened
		}
		return "", err
	case "mkdir":
		return "", unix.Mkdir(p, 0o700)
	case "rmdir":
		return "", unix.Rmdir(p)
	case "unlink":
		return "", unix.Unlink(p)
	case "rename":
		return "", unix.Renameat2(unix.AT_FDCWD, p, unix.AT_FDCWD, to, uint(a.n%3))
	case "chmod":
		return "", unix.Chmod(p, uint32(0o700|a.n&0o77))
	case "look":
		unix.Stat(p, &st) // ReadFile reports the error
		if entries, err := os.ReadDir(p); err == nil {
			var names []string
			for _, e := range entries {
				names = append(names, e.Name())
			}
			return fmt.Sprint(st.Mode, names), nil
		}
		b, err := os.ReadFile(p)
		return fmt.Sprintln(st.Mode, st.Nlink, digest(b)), err
	case "link":
		return "", unix.Linkat(unix.AT_FDCWD, fmt.Sprint("/proc/self/fd/", fd), unix.AT_FDCWD, to, unix.AT_SYMLINK_FOLLOW)
	case "write":
		_, err := unix.Pwrite(fd, a.data, int64(a.off))
		return "", err
	case "read":
		b := make([]byte, a.n)
		n, err := unix.Pread(fd, b, int64(a.off))
		return digest(b[:max(n, 0)]), err
	case "truncate":
		return "", unix.Ftruncate(fd, int64(a.off))
	case "punch":
		return "", unix.Fallocate(fd, punch, int64(a.off), int64(a.n))
	}
	return "", unix.Fstat(fd, &st) // times and extended attributes are compared only between view and commit
}

func randomActions(r *rand.Rand, noise []byte, count int) (actions []action) {
	name := func() (p string) {
		for range 1 + r.IntN(2) + r.IntN(6)/5 {
			p += "/" + string(rune('a'+r.IntN(4)))
		}
		return p
	}
	size := func() uint64 { return r.Uint64N([]uint64{8, 100, 100, 5000, 5000, 3 * ids.MaxBlock / 2}[r.IntN(6)]) }
	onPath := strings.Fields("open open open tmpfile mkdir mkdir rmdir rmdir unlink unlink rename rename chmod look look")
	onFile := strings.Fields("link write write write write read read truncate punch touch setxattr")
	for range count {
		a := action{verb: onFile[r.IntN(len(onFile))], slot: r.IntN(2), off: size(), n: 1 + size()}
		if a.data = noise[r.IntN(1000):][:a.n]; r.IntN(2) == 0 {
			a.verb, a.path = onPath[r.IntN(len(onPath))], name()
		}
		if a.verb == "rename" || a.verb == "link" {
			a.to = name()
		}
		actions = append(actions, a)
	}
	return actions
}

func trace(actions []action, do func(action) (string, error)) (lines []string) {
	for _, a := range actions {
		seen, err := do(a)
		if a.data = nil; err != nil {
			seen = "fails"
		}
		lines = append(lines, fmt.Sprintf("%+v: %s", a, seen))
	}
	return lines
}

func equal(t *testing.T, what string, got, want []string) {
	t.Helper()
	got, want = append(got, "end"), append(want, "end")
	for i := range got {
		if got[i] != want[i] {
			t.Fatalf("%s:\n%s\nwant %s", what, strings.Join(got[max(0, i-20):i+1], "\n"), want[i])
		}
	}
}

// survey returns actions that look at everything from p down, and the attributes that a commit must preserve.
func (x *transaction) survey(p string) (looks []action, attrs []func() string) {
	_, a, err := x.walk(p)
	check(x.t, err)
	xattrs, err := x.view.ListXattr(x.t.Context(), root, a.Ino)
	check(x.t, err)
	looks = []action{{verb: "look", path: p}}
	attrs = append(attrs, func() string { // with the times as a commit has moved them by then
		return fmt.Sprintln(p, a.Ino, a.Mode, a.Nlink, a.Size, x.view.timeline.move(a.Atime), x.view.timeline.move(a.Mtime), xattrs)
	})
	names, _ := x.list(a.Ino)
	for _, name := range names {
		l, a := x.survey(path.Join(p, name))
		looks, attrs = append(looks, l...), append(attrs, a...)
	}
	return looks, attrs
}

func texts(of []func() string) (all []string) {
	for _, text := range of {
		all = append(all, text())
	}
	return all
}

// TestModel runs random transactions that begin together. Those whose guards hold must have seen, and must leave,
// what a local file system gives when they run one after the other.
func TestModel(t *testing.T) {
	first, seeds := uint64(1), uint64(4)
	if testenv.Runs(testenv.Torture) {
		first, seeds = rand.Uint64()>>1, 200
	}
	if seed, err := strconv.ParseUint(os.Getenv("UNUM_SEED"), 10, 64); err == nil {
		first = seed
	}
	noise := make([]byte, 2*ids.MaxBlock)
	rand.NewChaCha8([32]byte{}).Read(noise)
	committed := map[bool]int{}
	for seed := first; seed < first+seeds; seed++ {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			r, random, ref := newRig(t), rand.New(rand.NewPCG(seed, 0)), &reference{t.TempDir(), [2]int{-1, -1}}
			check(t, unix.Chmod(ref.dir, 0o755))
			for range 12 {
				x, actions := r.begin(), randomActions(random, noise, 150)
				equal(t, "alone", trace(actions, x.do), trace(actions, ref.do))
				ref.release()
				looks, attrs := x.survey("/")
				want := trace(looks, ref.do)
				if equal(t, "view", trace(looks, x.do), want); !x.commit() {
					t.Fatal("a conflict without a rival")
				}
				x = r.begin()
				_, kept := x.survey("/")
				equal(t, "committed attributes", texts(kept), texts(attrs))
				equal(t, "committed content", trace(looks, x.do), want)

				var rivals []*transaction
				for range 30 {
					rivals = append(rivals, r.begin())
				}
				for _, x := range rivals {
					actions := randomActions(random, noise, 1+random.IntN(6))
					seen := trace(actions, x.do)
					ok := x.commit()
					if committed[ok]++; ok {
						equal(t, "concurrent", seen, trace(actions, ref.do))
						ref.release()
					}
				}
			}
			check(t, meta.NewView(r.db, space).Check(func(f meta.Flaw) { t.Error(f) }, func(int) bool { return true }))
		})
	}
	if committed[false] == 0 || committed[true] < committed[false] {
		t.Errorf("%d commits and %d conflicts", committed[true], committed[false])
	}
}
