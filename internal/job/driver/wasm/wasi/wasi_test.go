package wasi

import (
	"os"
	"path/filepath"
	"testing"

	wfs "github.com/tetratelabs/wazero/experimental/sys"
)

func check(t *testing.T, results ...error) {
	t.Helper()
	for _, err := range results {
		if err != nil {
			t.Fatal(err)
		}
	}
}

func opens(d *dirFS, name string, flag wfs.Oflag) wfs.Errno {
	f, errno := d.OpenFile(name, flag, 0)
	if errno == 0 {
		f.Close()
	}
	return errno
}

func second[T any](_ T, errno wfs.Errno) wfs.Errno { return errno }

// changes tries every kind of change in a directory that has the file f.
func changes(d *dirFS, dir string) []wfs.Errno {
	return []wfs.Errno{opens(d, dir+"/f", wfs.O_TRUNC), opens(d, dir+"/g", wfs.O_CREAT|wfs.O_WRONLY), opens(d, dir+"/x", wfs.O_CREAT|wfs.O_EXCL), d.Mkdir(dir+"/d/", 0), d.Rmdir(dir + "/d"),
		d.Symlink("f", dir+"/l"), d.Utimens(dir+"/f", 1, 1), d.Link(dir+"/f", "hard"), d.Rename("own", dir+"/own"), d.Unlink(dir + "/f")}
}

func TestOnlyTheDirectory(t *testing.T) {
	outer := t.TempDir()
	dir := outer + "/work"
	check(t, os.MkdirAll(dir+"/sub", 0o700), os.WriteFile(outer+"/f", nil, 0o600), os.WriteFile(dir+"/sub/f", nil, 0o600), os.WriteFile(dir+"/own", nil, 0o600),
		os.Symlink(outer, dir+"/absolute"), os.Symlink("..", dir+"/up"), os.Symlink("../new", dir+"/dangling"), os.Symlink("sub/../sub", dir+"/inner"))
	d, err := openDir(dir, false)
	check(t, err)
	all := func(what string, want wfs.Errno, got ...wfs.Errno) {
		for i, errno := range got {
			if errno != want {
				t.Errorf("%s, call %d: %v, want %v", what, i, errno, want)
			}
		}
	}
	for _, out := range []string{"..", "sub/../..", "absolute", "up"} {
		all(out, wfs.EPERM, append(changes(d, out), opens(d, out, 0), second(d.Stat(out)), second(d.Lstat(out+"/")), second(d.Readlink(out+"/f")))...)
	}
	all("a dangling link", wfs.EPERM, opens(d, "dangling", wfs.O_CREAT))
	all("a new link that may lead out", wfs.EPERM, d.Symlink("../f", "l"), d.Symlink("../f", "sub/m"), d.Symlink(outer, "n"), d.Symlink("@/nodes", "o"))
	all("a link itself", wfs.ELOOP, opens(d, "up", wfs.O_NOFOLLOW))
	all("an existing file", wfs.EEXIST, opens(d, "own", wfs.O_CREAT|wfs.O_EXCL))
	if st, errno := d.Lstat("up"); errno != 0 || st.Mode&os.ModeSymlink == 0 {
		t.Errorf("lstat: %v, %v", st.Mode, errno)
	}
	d.readOnly = true
	all("read-only", wfs.EROFS, changes(d, "sub")...)
	d.readOnly = false
	all("inside", 0, changes(d, "inner")...)
}

func TestStatusDirectoryIsClosed(t *testing.T) {
	dir := t.TempDir()
	check(t, os.MkdirAll(dir+"/@/nodes", 0o700), os.Mkdir(dir+"/sub", 0o700), os.Symlink("@/nodes", dir+"/link"),
		os.WriteFile(dir+"/@/nodes/f", nil, 0o600), os.WriteFile(dir+"/sub/f", nil, 0o600), os.WriteFile(dir+"/own", nil, 0o600))
	d, err := openDir(dir, false)
	check(t, err)
	for _, path := range []string{"@/nodes", "sub/../@/nodes", "link", "sub"} {
		for i, errno := range append([]wfs.Errno{opens(d, path+"/f", 0)}, changes(d, path)...) {
			if (errno == 0) != (path == "sub") {
				t.Errorf("%s, call %d: %v", path, i, errno)
			}
		}
	}
}

func TestCache(t *testing.T) {
	defer func(was string) { cacheParent = was }(cacheParent)
	cacheParent = t.TempDir()
	compile := func() (cached []string) {
		t.Helper()
		_, _, err := compileCached(t.Context(), []byte("\x00asm\x01\x00\x00\x00\x01\x04\x01\x60\x00\x00\x03\x02\x01\x00\x0a\x04\x01\x02\x00\x0b")) // one empty function
		check(t, err)
		cached, _ = filepath.Glob(cachePath() + "/*/*")
		return cached
	}
	cached := compile()
	if len(cached) != 1 {
		t.Fatalf("cached: %v", cached)
	}
	if check(t, os.Truncate(cached[0], 3)); len(compile()) != 0 {
		t.Error("the damaged entry stays")
	}
	if check(t, os.Chmod(cachePath(), 0o777)); len(compile()) != 0 {
		t.Error("used a directory to which others can write")
	}
	if check(t, os.Chmod(cachePath(), 0o700)); os.Chown(cachePath(), 4711, 4711) == nil && len(compile()) != 0 {
		t.Error("used another user's directory")
	}
	if check(t, os.RemoveAll(cachePath()), os.Mkdir(cacheParent+"/other", 0o700), os.Symlink("other", cachePath())); len(compile()) != 0 {
		t.Error("followed a link")
	}
	if !containsCache("/") || !containsCache(cacheParent) || containsCache(cacheParent+"/other") {
		t.Error("wrong about where modules may write")
	}
}

func TestModuleCannotBecomeNative(t *testing.T) {
	dir := t.TempDir()
	check(t, os.WriteFile(dir+"/tool", []byte("text"), 0o700), os.Symlink("tool", dir+"/link"))
	d, err := openDir(dir, false)
	check(t, err)
	for i, errno := range []wfs.Errno{opens(d, "tool", wfs.O_WRONLY), opens(d, "tool", wfs.O_TRUNC), opens(d, "link", wfs.O_RDWR|wfs.O_CREAT),
		d.Link("tool", "a.wasm"), d.Link("link", "b.wasm"), d.Symlink("tool", "c.wasm/"), d.Rename("link", "d.wasm"), d.Rename("tool", "e.wasm")} {
		if errno != wfs.EPERM {
			t.Errorf("forbidden call %d: %v", i, errno)
		}
	}
	for i, errno := range []wfs.Errno{opens(d, "tool", 0), d.Rename("tool", "other"), opens(d, "new", wfs.O_CREAT|wfs.O_WRONLY), d.Rename("new", "new.wasm")} {
		if errno != 0 {
			t.Errorf("allowed call %d: %v", i, errno)
		}
	}
}
