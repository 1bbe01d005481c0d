package tmpfiles

import (
	"os"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/testenv"
)

// read reads a copy and skips the test if the file system does not record that.
func read(t *testing.T, path string) {
	t.Helper()
	was := stampAt(path, unused)
	_, err := os.ReadFile(path)
	if must(t, err); stampAt(path, unused) == was {
		testenv.Missing(t, "the file system does not record access times")
	}
}

func TestLeaveProtectsOriginals(t *testing.T) {
	modify := func(t *testing.T, path string) { must(t, os.WriteFile(path, []byte("new"), 0o600)) }
	for name, c := range map[string]struct {
		use            func(*testing.T, string)
		open, mapped   bool
		replaced, kept bool
	}{
		"read":             {use: read},
		"read, open":       {use: read, open: true},
		"modified":         {use: modify, replaced: true},
		"modified, open":   {use: modify, open: true, kept: true},
		"modified, mapped": {use: modify, mapped: true, kept: true},
		"new mode":         {use: func(t *testing.T, path string) { must(t, os.Chmod(path, 0o700)) }, replaced: true},
		"same times": {kept: true, use: func(t *testing.T, path string) {
			st, err := os.Stat(path)
			must(t, err, os.WriteFile(path, []byte("LOG"), 0o600), os.Chtimes(path, time.Time{}, st.ModTime()))
		}},
	} {
		t.Run(name, func(t *testing.T) {
			tmp, outside := machine(t)
			write(t, tmp+"/log", 0, 0o600)
			f, err := os.Open(tmp + "/log")
			must(t, err)
			defer f.Close()
			if c.mapped {
				b, err := unix.Mmap(int(f.Fd()), 0, 3, unix.PROT_READ, unix.MAP_SHARED)
				must(t, err)
				defer unix.Munmap(b)
			}
			if !c.open {
				must(t, f.Close())
			}
			was := stampAt(tmp+"/log", stamp)
			carry(t, Choice{}, first)
			after(t, outside)
			c.use(t, first.dir(tmp)+"/log")
			kept, err := first.Leave(0)
			if replaced := stampAt(tmp+"/log", stamp) != was; err != nil || replaced != c.replaced || (len(kept) > 0) != c.kept {
				t.Errorf("replaced: %v, kept: %v, %v", replaced, kept, err)
			}
		})
	}
}

func TestLeaveKeepsOtherUsersCopiesPrivate(t *testing.T) {
	tmp, outside := machine(t)
	for _, name := range []string{"alice/", "alice/f", "bob/", "bob/f"} {
		write(t, tmp+"/"+name, other, 0o4755)
	}
	carry(t, Choice{}, first)
	must(t, os.RemoveAll(tmp+"/alice"), os.RemoveAll(tmp+"/bob"), os.Rename(first.dir(tmp)+"/bob", first.dir(tmp)+"/renamed"))
	carry(t, Choice{Own: first}, second)
	must(t, first.Remove())
	after(t, outside)
	dir := second.dir(tmp)
	write(t, dir+"/made", other, 0o600)
	read(t, dir+"/alice/f")
	must(t, os.Rename(dir+"/renamed", dir+"/again"))
	kept, err := second.Leave(0)
	if err != nil || len(kept) != 1 || names(t, dir) != "again again/f alice alice/f" || list(t, tmp)["made"] == "" {
		t.Errorf("%v, %v: %s", kept, err, names(t, tmp))
	}
}

func TestLeaveDiscardsUnusedLinks(t *testing.T) {
	tmp, outside := machine(t)
	write(t, tmp+"/a", user, 0o600)
	write(t, tmp+"/b/", user, 0o700)
	must(t, os.Link(tmp+"/a", tmp+"/b/x"))
	carry(t, Choice{UID: user}, first)
	after(t, outside)
	if kept, err := first.Leave(user); err != nil || len(kept) > 0 {
		t.Errorf("%v, %v", kept, err)
	}
}
