package criu

import (
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
)

// putScript puts a shell script at path. Another process writes it, for the reason that
// testenv.Self gives.
func putScript(t *testing.T, path, text string) string {
	t.Helper()
	cmd := exec.Command("/bin/sh", "-c", `mkdir -p "${1%/*}" && cat >"$1" && chmod 755 "$1"`, "sh", path)
	cmd.Stdin = strings.NewReader("#!/bin/sh\n" + text + "\n")
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	return path
}

// standInLoader starts a program as ld.so does.
const standInLoader = `[ "$1" = --library-path ] && shift 2 && exec "$@"`

func TestFindSaysWhyNot(t *testing.T) {
	for text, want := range map[string]string{
		"":                        "CRIU is not installed",
		"echo Version: 3.17.1":    "CRIU 3.17.1 is too old, 4.2 is needed",
		"echo Version: 4.1.1":     "CRIU 4.1.1 is too old, 4.2 is needed",
		"echo Version: 4":         "CRIU 4 is too old, 4.2 is needed",
		"echo hello":              "CRIU at PATH does not report its version",
		"echo Version: 5; exit 1": "CRIU at PATH does not run: exit status 1",
	} {
		path := filepath.Join(t.TempDir(), "criu")
		if text != "" {
			putScript(t, path, text)
		}
		t.Setenv(Env, path)
		remedy, _ := Remedy()
		want = strings.Replace(want, "PATH", path, 1) + "\ntry: " + remedy
		if _, err := Find(); !errs.Has(err, errs.NotSupported) || err.Error() != want {
			t.Errorf("%q: %v", text, err)
		}
	}
}

// TestFindRemembers: a program is asked once, and again when it has been changed.
func TestFindRemembers(t *testing.T) {
	dir := t.TempDir()
	t.Chdir(dir)
	t.Setenv(Env, "./criu")
	if tool, err := Find(); err == nil {
		t.Fatalf("found %v", tool)
	}
	for i, v := range []string{"4.2", "4.10", "5.0", "5.1"} {
		path := putScript(t, dir+"/criu", "echo >>asked; echo Version: "+v+"; echo GitID: v1")
		if err := os.Chtimes(path, time.Time{}, time.Unix(int64(i+1), 0)); err != nil {
			t.Fatal(err)
		}
		for range 3 {
			if tool, err := Find(); err != nil || tool.Version != v || !slices.Equal(tool.Argv, []string{path}) {
				t.Fatalf("%s: %v, %v", v, tool, err)
			}
		}
		if asked, err := os.ReadFile("asked"); len(asked) != i+1 {
			t.Fatalf("%d programs were asked %d times: %v", i+1, len(asked), err)
		}
	}
}

// TestFindGoesOn: one that is missing, broken or old does not hide a good one.
func TestFindGoesOn(t *testing.T) {
	dir := t.TempDir()
	good := []string{putScript(t, dir+"/good", "echo Version: 4.3")}
	all := [][]string{copyIn(dir), {putScript(t, dir+"/old", "echo Version: 3.19")}, good}
	expect := func(want []string) {
		t.Helper()
		if tool, err := first(all, versionTime); err != nil || !slices.Equal(tool.Argv, want) {
			t.Errorf("%v, %v; want %v", tool, err, want)
		}
	}
	expect(good)
	putScript(t, dir+"/criu", "echo Version: 4.2")
	expect(good) // it lacks its loader
	putScript(t, dir+"/lib/ld.so", standInLoader)
	expect(copyIn(dir))
}

func TestFindHasAnEnd(t *testing.T) {
	silent := putScript(t, t.TempDir()+"/criu", "exec sleep 1000")
	if _, err := first([][]string{{silent}}, 50*time.Millisecond); !errs.Has(err, errs.NotSupported) || !strings.Contains(err.Error(), "within 50ms") {
		t.Error(err)
	}
}

func TestPrivateCopyIsNamedWithoutLinks(t *testing.T) {
	link := t.TempDir() + "/link"
	if err := os.Symlink("/usr", link); err != nil {
		t.Fatal(err)
	}
	if argv := copyIn(link); argv[0] != "/usr/lib/ld.so" {
		t.Error(argv)
	}
}
