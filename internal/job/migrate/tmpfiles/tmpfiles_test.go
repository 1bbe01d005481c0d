package tmpfiles

import (
	"archive/tar"
	"bytes"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/testenv"
)

const (
	user, other     = 1234, 4321
	first       Own = Prefix + "1"
	second      Own = Prefix + "2"
)

func must(t testing.TB, errs ...error) {
	t.Helper()
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}
}

// machine gives the test areas of its own. It returns the first, and a directory beside them.
func machine(t testing.TB) (tmp, outside string) {
	testenv.Root(t, "own areas are root's")
	dir, was := t.TempDir(), Areas
	t.Cleanup(func() { Areas = was })
	Areas, outside = []string{dir + "/tmp", dir + "/shm"}, dir+"/tmp2"
	must(t, os.Mkdir(Areas[0], 0o777), os.Mkdir(Areas[1], 0o777), os.Mkdir(outside, 0o777), unix.Chmod(Areas[0], 0o1777))
	write(t, outside+"/secret", user, 0o600)
	return Areas[0], outside
}

// write makes a file that holds its name, or with a slash at the end a directory.
func write(t testing.TB, path string, uid int, mode uint32) {
	t.Helper()
	if strings.HasSuffix(path, "/") {
		must(t, os.Mkdir(path, 0o700))
	} else {
		must(t, os.WriteFile(path, []byte(filepath.Base(path)), 0o600))
	}
	must(t, os.Chown(path, uid, uid+1), unix.Chmod(path, mode))
}

// list returns all that is to be kept of what is below a directory, by name.
func list(t testing.TB, dir string) map[string]string {
	t.Helper()
	m := map[string]string{}
	must(t, filepath.WalkDir(dir, func(path string, e fs.DirEntry, err error) error {
		if err != nil || path == dir {
			return err
		}
		var st unix.Stat_t
		err = unix.Lstat(path, &st)
		data, _ := os.Readlink(path)
		if e.Type().IsRegular() {
			b, _ := os.ReadFile(path)
			data = fmt.Sprint(st.Nlink, b)
		}
		m[path[len(dir)+1:]] = fmt.Sprintf("%o %d:%d %v %q", st.Mode, st.Uid, st.Gid, st.Mtim, data)
		return err
	}))
	return m
}

func names(t testing.TB, dir string) string {
	t.Helper()
	return strings.Join(slices.Sorted(maps.Keys(list(t, dir))), " ")
}

func carry(t testing.TB, c Choice, to Own) {
	t.Helper()
	var b bytes.Buffer
	must(t, c.Pack(&b))
	must(t, to.Unpack(&b, c.Held, sameGroup))
}

func TestRoundTrip(t *testing.T) {
	tmp, _ := machine(t)
	write(t, tmp+"/d/", user, 0o3750)
	for i, name := range []string{"a\nb", "\xff\xfe", " ", "-", "..x", "é (deleted)", strings.Repeat("n", 255), Prefix + "x"} {
		write(t, tmp+"/d/"+name, other, uint32(i*0o111))
	}
	write(t, tmp+"/d/shut/", other, 0)
	write(t, tmp+"/d/shut/f", user, 0o4755)
	write(t, Areas[1]+"/sem", user, 0o600)
	must(t, os.Link(tmp+"/d/-", tmp+"/d/shut/hard"), os.Symlink("/no/\xffwhere", tmp+"/d/link"), os.Lchown(tmp+"/d/link", other, user),
		unix.Mkfifo(tmp+"/d/fifo", 0o640), os.WriteFile(tmp+"/d/empty", nil, 0o644), os.WriteFile(tmp+"/d/long", bytes.Repeat([]byte("123"), 30000), 0o644),
		os.Chtimes(tmp+"/d", time.Time{}, time.Unix(1e9, 123456789)))
	want := []map[string]string{list(t, tmp), list(t, Areas[1])}
	check := func(o Own) {
		t.Helper()
		for i, a := range Areas {
			if got := list(t, o.Mounts()[a]); !maps.Equal(got, want[i]) {
				t.Fatalf("%s has\n%q, want\n%q", o, got, want[i])
			}
		}
	}
	carry(t, Choice{UID: user}, first)
	check(first)

	// From its own areas all goes along, whoever's and however old it is, and nothing else.
	write(t, first.dir(tmp)+"/"+Prefix+"mine", other, 0o600)
	want[0] = list(t, first.dir(tmp))
	write(t, tmp+"/machines", user, 0o600)
	carry(t, Choice{Own: first, UID: user, Since: time.Now().Add(time.Hour)}, second)
	check(second)
	if must(t, first.Remove()); len(first.Mounts()) > 0 {
		t.Error("its areas are still there")
	}
}

// after returns a time that is after that of all files so far, and not after that of any to come.
func after(t *testing.T, dir string) time.Time {
	now := time.Now()
	for {
		var st unix.Stat_t
		must(t, os.Chmod(dir, 0o777), unix.Stat(dir, &st))
		if at := time.Unix(st.Ctim.Unix()); at.After(now) {
			return at
		}
	}
}

func TestChoice(t *testing.T) {
	tmp, outside := machine(t)
	for _, name := range []string{"old", "written", "far/", "far/held", "far/old", "temp/", "temp/old", "cwd/", "cwd/old"} {
		write(t, tmp+"/"+name, user, 0o700)
	}
	since := after(t, outside)
	for _, name := range []string{"written", "new/", "temp/new", "cwd/new", Prefix + "9/"} {
		write(t, tmp+"/"+name, user, 0o700)
	}
	for _, name := range []string{"others", "new/others", "cwd/others"} {
		write(t, tmp+"/"+name, other, 0o600)
	}
	must(t, unix.Mknod(tmp+"/new/socket", unix.S_IFSOCK|0o600, 0))
	carry(t, Choice{UID: user, Since: since, Temp: tmp + "/temp/", Held: []string{tmp, tmp + "/far/held", tmp + "/cwd"}}, first)
	if got, want := names(t, first.dir(tmp)), "cwd cwd/new cwd/old cwd/others far far/held new new/others temp temp/new temp/old written"; got != want {
		t.Errorf("got  %s\nwant %s", got, want)
	}
	if got := first.Mounts(); len(got) != 1 {
		t.Errorf("it has nothing in the second area, and gets %v", got)
	}
}

func TestLinksAreNotFollowedAtTheOldNode(t *testing.T) {
	tmp, outside := machine(t)
	must(t, os.Symlink(outside, tmp+"/dir"), os.Symlink("../tmp2/secret", tmp+"/file"))
	var b bytes.Buffer
	must(t, Choice{UID: user, Temp: tmp + "/dir", Held: []string{tmp + "/dir/secret", tmp + "/file", outside + "/secret"}}.Pack(&b))
	for _, held := range []string{"/dir/secret", "/file", "/gone"} {
		if err := first.Unpack(bytes.NewReader(b.Bytes()), []string{tmp + held}, sameGroup); !errs.Has(err, errs.Busy) {
			t.Errorf("%s: %v", held, err)
		}
		if got := list(t, first.dir(tmp)); len(got) != 2 || !strings.HasPrefix(got["dir"], "120777") || !strings.HasPrefix(got["file"], "120777") {
			t.Errorf("%q", got)
		}
		must(t, first.Remove())
	}
}

func bundle(hs ...tar.Header) []byte {
	var b bytes.Buffer
	w := tar.NewWriter(&b)
	for _, h := range hs {
		h.Mode, h.Uid = 0o777, other
		w.WriteHeader(&h)
	}
	w.Flush()
	return b.Bytes()
}

// bad returns bundles that no node makes.
func bad(tmp, outside string) map[string][]byte {
	entry := func(kind byte, name, to string) tar.Header {
		return tar.Header{Typeflag: kind, Name: name, Linkname: to}
	}
	dir, file := entry(tar.TypeSymlink, tmp+"/l", outside), entry(tar.TypeSymlink, tmp+"/l", outside+"/secret")
	return map[string][]byte{
		"outside":                  bundle(entry(tar.TypeReg, outside+"/x", "")),
		"upwards":                  bundle(entry(tar.TypeReg, tmp+"/../../../tmp2/x", "")),
		"through a link":           bundle(dir, entry(tar.TypeReg, tmp+"/l/x", "")),
		"a file over a link":       bundle(file, entry(tar.TypeReg, tmp+"/l", "")),
		"a directory over a link":  bundle(dir, entry(tar.TypeDir, tmp+"/l", "")),
		"a hard link to outside":   bundle(entry(tar.TypeLink, tmp+"/x", outside+"/secret")),
		"a hard link through link": bundle(dir, entry(tar.TypeLink, tmp+"/x", tmp+"/l/secret")),
		"a device":                 bundle(entry(tar.TypeChar, tmp+"/x", "")),
		"cut short":                bundle(tar.Header{Name: tmp + "/x", Size: 10}),
	}
}

// unpack is Unpack that sees to it that nothing changes but the job's own areas.
func unpack(t *testing.T, outside string, b []byte) error {
	was := list(t, outside)
	err := first.Unpack(bytes.NewReader(b), nil, sameGroup)
	must(t, first.Remove())
	if got := names(t, filepath.Dir(outside)); got != "shm tmp tmp2 tmp2/secret" || !maps.Equal(list(t, outside), was) {
		t.Fatalf("there is %s, and %q", got, list(t, outside))
	}
	return err
}

func TestLinksAreNotFollowedAtTheNewNode(t *testing.T) {
	tmp, outside := machine(t)
	for name, b := range bad(tmp, outside) {
		if unpack(t, outside, b) == nil {
			t.Errorf("%s: it is taken", name)
		}
	}
	must(t, unpack(t, outside, bundle(tar.Header{Typeflag: tar.TypeSymlink, Name: tmp + "/l", Linkname: outside + "/secret"},
		tar.Header{Typeflag: tar.TypeLink, Name: tmp + "/x", Linkname: tmp + "/l"})))
}

// FuzzUnpack has lines of kind, name and target made into a bundle, since no fuzzer finds tar's
// checksums and the names of the areas; and it has its bytes unpacked as they are.
func FuzzUnpack(f *testing.F) {
	tmp, outside := machine(f)
	f.Add("5 T/d\n0 T/d/f\n1 T/h T/d/f\n6 T/p\n2 T/l O\n0 T/l/secret")
	f.Add("2 T/l ../../../tmp2\n5 T/l\n1 T/h T/l/secret")
	f.Add(string(bundle(tar.Header{Name: "x", Size: 3})))
	paths := strings.NewReplacer("T", tmp, "O", outside)
	f.Fuzz(func(t *testing.T, s string) {
		var hs []tar.Header
		for line := range strings.Lines(s) {
			if w := append(strings.Fields(line), ""); len(w) > 2 {
				hs = append(hs, tar.Header{Typeflag: w[0][0], Name: paths.Replace(w[1]), Linkname: paths.Replace(w[2])})
			}
		}
		unpack(t, outside, bundle(hs...))
		unpack(t, outside, []byte(s))
	})
}

func TestBound(t *testing.T) {
	tmp, outside := machine(t)
	write(t, tmp+"/f", user, 0o600)
	c := Choice{UID: user}
	f, err := os.OpenFile(tmp+"/f", os.O_WRONLY, 0)
	must(t, err)
	defer f.Close()
	must(t, unix.Fallocate(int(f.Fd()), 0, 0, Most-entryCost)) // holes would not count
	if size, err := c.Size(); size != Most || err != nil {
		t.Errorf("%d, %v", size, err)
	}
	must(t, unix.Fallocate(int(f.Fd()), 0, 0, Most-entryCost+1))
	if _, err := c.Size(); !errs.Has(err, errs.NotSupported) || !errs.Has(c.Pack(io.Discard), errs.NotSupported) {
		t.Error(err)
	}
	must(t, os.Remove(tmp+"/f"))
	if err := unpack(t, outside, bundle(tar.Header{Name: tmp + "/f", Size: math.MaxInt64})); !errs.Has(err, errs.Corrupt) {
		t.Error(err)
	}
}

// TestLargestFile: a tmpfs lets anybody have one of holes that is as large as a number can be.
func TestLargestFile(t *testing.T) {
	machine(t)
	dir, err := os.MkdirTemp("/dev/shm", "test-")
	must(t, err)
	defer os.RemoveAll(dir)
	Areas = []string{dir}
	write(t, dir+"/f", user, 0o600)
	if err := os.Truncate(dir+"/f", math.MaxInt64); err != nil {
		testenv.Missing(t, "a tmpfs at /dev/shm: %v", err)
	}
	if size, err := (Choice{UID: user}).Size(); err != nil || size < entryCost || size > 4<<20 {
		t.Errorf("%d, %v", size, err)
	}
}

func TestCopiesLendNoRights(t *testing.T) {
	tmp, _ := machine(t)
	write(t, tmp+"/mine", user, 0o6755)
	write(t, tmp+"/others", other, 0o6755)
	carry(t, Choice{UID: user, Held: []string{tmp + "/others"}}, first)
	if got := list(t, first.dir(tmp)); !strings.HasPrefix(got["mine"], "104755 ") || !strings.HasPrefix(got["others"], "100755 ") {
		t.Errorf("%q", got)
	}
	f, err := Nameless(strings.NewReader("text"), unix.S_IFREG|0o6751, other, user)
	must(t, err)
	defer f.Close()
	var st unix.Stat_t
	b, err := io.ReadAll(f)
	if must(t, err, unix.Fstat(int(f.Fd()), &st)); string(b) != "text" || st.Nlink != 0 || st.Mode != unix.S_IFREG|0o751 || st.Uid != other || st.Gid != user {
		t.Errorf("%q, %+v", b, st)
	}
}

// TestList finds what a node has made, but neither another node's nor what was left to root.
func TestList(t *testing.T) {
	tmp, _ := machine(t)
	mine, left := New(1, "a-n1"), New(2, "a-n1")
	for _, o := range []Own{mine, left, New(3, "a-n11"), New(4, "ba-n1")} {
		dir, err := o.make(tmp)
		must(t, err)
		write(t, dir+"/taken", 0, 0o600)
	}
	write(t, tmp+"/taken", 0, 0o600)
	kept, err := left.Leave(0)
	if got := List("a-n1"); err != nil || len(kept) != 1 || !slices.Equal(got, []Own{mine}) {
		t.Errorf("%v; left %v, %v", got, kept, err)
	}
}

func TestLeave(t *testing.T) {
	tmp, outside := machine(t)
	for _, a := range Areas {
		dir, err := first.make(a)
		must(t, err)
		write(t, dir+"/free", user, 0o600)
	}
	write(t, first.dir(tmp)+"/taken", user, 0o600)
	must(t, os.Symlink(outside+"/secret", tmp+"/taken"), os.Mkdir(first.dir(tmp)+"/empty", 0o700), os.Mkdir(tmp+"/empty", 0o700))
	was := list(t, outside)
	kept, err := first.Leave(user)
	if err != nil || !slices.Equal(kept, []string{first.dir(tmp)}) || names(t, kept[0]) != "taken" || names(t, Areas[1]) != "free" {
		t.Fatalf("%v, %v", kept, err)
	}
	got := list(t, tmp)
	if got["free"] == "" || !strings.HasPrefix(got["taken"], "120777") || !strings.HasPrefix(got[string(first)], fmt.Sprintf("41700 %d:", user)) || !maps.Equal(list(t, outside), was) {
		t.Errorf("%q", got)
	}
	// It is the user's now, and no job's area.
	kept, err = first.Leave(other)
	if must(t, err, first.Remove()); len(kept)+len(first.Mounts()) > 0 || !maps.Equal(list(t, tmp), got) {
		t.Errorf("%v, %q", kept, list(t, tmp))
	}
	if first.Unpack(bytes.NewReader(bundle(tar.Header{Name: tmp + "/x"})), nil, sameGroup) == nil {
		t.Error("files are put into a user's directory")
	}
}

func sameGroup(n uint32) uint32 { return n }
