package beneath

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"
)

func must(t *testing.T, errs ...error) {
	t.Helper()
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}
}

// describe returns everything about a tree that a test could change by mistake.
func describe(t *testing.T, dir string) (text string) {
	t.Helper()
	must(t, filepath.WalkDir(dir, func(path string, _ fs.DirEntry, err error) error {
		var st unix.Stat_t
		must(t, err, unix.Lstat(path, &st))
		content, _ := os.ReadFile(path)
		xattrs, _ := unix.Llistxattr(path, nil)
		text += fmt.Sprintln(path, st.Mode, st.Uid, st.Gid, st.Mtim, xattrs, string(content))
		return nil
	}))
	return text
}

// setUp makes the directories "in" and "out" side by side, and opens the first. It has the links "file" and "dir", which
// lead to "out/secret" and "out". The test fails if "out" has changed at its end.
func setUp(t *testing.T) (h Handle, in, out string) {
	top := t.TempDir()
	in, out = top+"/in", top+"/out"
	must(t, os.Mkdir(in, 0o755), os.Mkdir(out, 0o755), os.WriteFile(out+"/secret", []byte("secret"), 0o600),
		os.Symlink(out+"/secret", in+"/file"), os.Symlink("../out", in+"/dir"))
	fd, err := unix.Open(in, unix.O_PATH|unix.O_CLOEXEC, 0)
	must(t, err)
	before := describe(t, out)
	t.Cleanup(func() {
		unix.Close(fd)
		if after := describe(t, out); after != before {
			t.Errorf("the outside was\n%sand is\n%s", before, after)
		}
	})
	return Handle(fd), in, out
}

func closing(h Handle, err error) error {
	if err == nil {
		h.Close()
	}
	return err
}

// setAll tries to change every attribute.
func setAll(file Inode) []error {
	long := unix.Timespec{Sec: 1}
	return []error{file.Chown(1234, 1234), file.Chmod(0o777), file.SetTimes(long, long), file.SetXattr("user.x", []byte("x"))}
}

func TestNamesAreOneComponent(t *testing.T) {
	h, _, out := setUp(t)
	for _, name := range []string{"..", "../out/secret", "dir/secret", "dir/new", "dir/", out + "/secret"} {
		_, statErr := h.Lstat(name)
		for i, err := range append(setAll(h.At(name)), statErr,
			closing(h.Open(name, unix.O_PATH, 0)), closing(h.Create(name)), closing(h.OpenRegular(name, unix.O_TRUNC)),
			h.Mkdir(name, 0o700), h.Mknod(name, unix.S_IFIFO, 0), h.Symlink("x", name), h.Unlink(name), h.Rmdir(name), h.RemoveAll(name, Removal{}),
			h.Link(name, h, "new"), h.Link("file", h, name), h.Rename(name, h, "new"), h.Rename("file", h, name),
			h.RenameOver(name, h, "new"), h.RenameOver("file", h, name)) {
			if err != unix.EINVAL {
				t.Errorf("call %d with %q: %v", i, name, err)
			}
		}
	}
}

func TestSymbolicLinksAreNotFollowed(t *testing.T) {
	h, _, _ := setUp(t)
	for _, name := range []string{"file", "dir"} {
		for i, c := range [][2]error{
			{closing(h.Open(name, unix.O_WRONLY|unix.O_TRUNC, 0)), unix.ELOOP},
			{closing(h.Create(name)), unix.EEXIST},
			{closing(h.OpenRegular(name, unix.O_TRUNC)), ErrNotRegular},
			{h.At(name).Chmod(0o777), unix.EOPNOTSUPP},
			{h.At(name).chmodOpened(0o777), unix.EOPNOTSUPP},
		} {
			if c[0] != c[1] {
				t.Errorf("call %d with %q: %v, want %v", i, name, c[0], c[1])
			}
		}
		link, err := h.Open(name, unix.O_PATH, 0)
		must(t, err)
		setAll(link)
		setAll(h.At(name))
		must(t, link.Close(), h.RemoveAll(name, Removal{}))
	}
}

func TestAttributesAreSet(t *testing.T) {
	h, _, _ := setUp(t)
	file, err := h.Create("opened")
	must(t, err, h.Mkdir("named", 0o700), h.Mkdir("old kernel", 0o700))
	defer file.Close()
	for name, inode := range map[string]Inode{"opened": file, "named": h.At("named")} {
		must(t, inode.Chmod(0o751), inode.SetTimes(unix.Timespec{Sec: 1}, unix.Timespec{Sec: 2}))
		if st, err := h.Lstat(name); err != nil || st.Mode&0o7777 != 0o751 || st.Atim.Sec != 1 || st.Mtim.Sec != 2 {
			t.Errorf("%s: %+v, %v", name, st, err)
		}
	}
	must(t, h.At("old kernel").chmodOpened(0o751))
	if st, err := h.Lstat("old kernel"); err != nil || st.Mode&0o7777 != 0o751 {
		t.Errorf("mode %o, %v", st.Mode, err)
	}
}

func TestHardLinks(t *testing.T) {
	h, in, out := setUp(t)
	must(t, os.Link(out+"/secret", in+"/planted"), h.Link("file", h, "second"))
	if err := closing(h.Create("planted")); err != unix.EEXIST {
		t.Errorf("Create over a hard link: %v", err)
	}
	if st, err := h.Lstat("second"); err != nil || st.Mode&unix.S_IFMT != unix.S_IFLNK {
		t.Errorf("a link to a symbolic link has mode %o, %v", st.Mode, err)
	}
	file, err := h.Create("new")
	must(t, err, os.Rename(in+"/planted", in+"/new"))
	setAll(file)
	must(t, file.Close(), h.RemoveAll("new", Removal{}))
}

func TestPaths(t *testing.T) {
	h, in, _ := setUp(t)
	must(t, os.MkdirAll(in+"/out/sub", 0o755), os.Symlink("/out", in+"/absolute"), os.Symlink("loop", in+"/loop"))
	inside, err := h.Lstat("out")
	must(t, err)
	walker := Walker{Open: func(dir File, name string, _ bool) (File, error) { return dir.Child(name) }}
	for _, c := range []struct {
		path  string
		rules Rules
		want  error
	}{
		{"out/sub/..", 0, nil},
		{"../out", 0, unix.EXDEV},
		{"/out", 0, unix.EXDEV},
		{"dir", 0, unix.ELOOP},
		{"dir/secret", 0, unix.ELOOP},
		{"dir", FollowLinks, unix.EXDEV},
		{"/../out", AsRoot, nil},
		{"absolute", AsRoot, unix.ELOOP},
		{"absolute", AsRoot | FollowLinks, nil},
		{"dir", AsRoot | FollowLinks, nil},
		{"../../out/sub/..", AsRoot | FollowLinks, nil},
		{"file", AsRoot | FollowLinks, unix.ENOENT},
		{"loop", AsRoot | FollowLinks, unix.ELOOP},
	} {
		check := func(how string, found Handle, err error) {
			if !errors.Is(err, c.want) {
				t.Errorf("%s %q with rules %d: %v, want %v", how, c.path, c.rules, err, c.want)
			} else if err == nil {
				defer found.Close()
				if st, err := found.Stat(); err != nil || st.Ino != inside.Ino {
					t.Errorf("%s %q with rules %d leads elsewhere: %v", how, c.path, c.rules, err)
				}
			}
		}
		found, err := h.OpenPath(c.path, unix.O_PATH, c.rules)
		for err == unix.EAGAIN { // any rename on the machine disturbs ".."
			found, err = h.OpenPath(c.path, unix.O_PATH, c.rules)
		}
		check("OpenPath", found, err)
		if c.rules == AsRoot|FollowLinks {
			f, err := walker.Walk(File{Handle: h}, c.path)
			check("Walk", f.Handle, err)
		}
	}
}

func TestRenameDuringAWalk(t *testing.T) {
	h, in, _ := setUp(t)
	must(t, os.MkdirAll(in+"/a/b", 0o755))
	_, err := Walker{Open: func(dir File, name string, _ bool) (File, error) {
		if name == "b" { // the kernel's ".." of "a" is now the parent of "out"
			must(t, os.Rename(in+"/a", in+"/../a"))
		}
		return dir.Child(name)
	}}.Walk(File{Handle: h}, "a/b/../../out/secret")
	if !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("the walk ends with %v", err)
	}
}

func TestRenameDuringARemoval(t *testing.T) {
	h, in, _ := setUp(t)
	must(t, os.Mkdir(in+"/a", 0o755), os.WriteFile(in+"/a/secret", nil, 0o600))
	err := h.RemoveAll("a", Removal{Enter: func(_, _ Handle) error {
		return errors.Join(os.Rename(in+"/a", in+"/moved"), os.Rename(in+"/dir", in+"/a"))
	}})
	if left, _ := os.ReadDir(in + "/moved"); err != unix.ENOTDIR || len(left) != 0 {
		t.Errorf("%v, and %v is left", err, left)
	}
}

func TestRemovalPolicy(t *testing.T) {
	h, in, out := setUp(t)
	must(t, os.MkdirAll(in+"/a/kept/x", 0o755), os.MkdirAll(in+"/a/b/c", 0o755), os.MkdirAll(in+"/a/z/c", 0o755), os.Symlink(out, in+"/a/b/link"))
	refuseKept := func(_, dir Handle) error {
		if _, err := dir.Lstat("x"); err == nil {
			return unix.EBUSY
		}
		return nil
	}
	for _, bestEffort := range []bool{false, true} {
		if err := h.RemoveAll("a", Removal{Enter: refuseKept, BestEffort: bestEffort}); err != unix.EBUSY {
			t.Errorf("best effort %v: %v", bestEffort, err)
		}
	}
	if left, _ := filepath.Glob(in + "/a/*/*"); len(left) != 1 || left[0] != in+"/a/kept/x" {
		t.Errorf("%q is left", left)
	}
	must(t, h.RemoveAll("a", Removal{}), h.RemoveAll("missing", Removal{}))
	if _, err := h.Lstat("a"); err != unix.ENOENT {
		t.Errorf("after the removal: %v", err)
	}
}

func TestRetry(t *testing.T) {
	answers := []error{unix.ESTALE, unix.EINTR, unix.ESTALE, nil}
	must(t, retry(func() (err error) { err, answers = answers[0], answers[1:]; return err }))
	calls := 0
	if err := retry(func() error { calls++; return unix.ESTALE }); err != unix.ESTALE || calls != staleTries {
		t.Errorf("%v after %d calls", err, calls)
	}
}
