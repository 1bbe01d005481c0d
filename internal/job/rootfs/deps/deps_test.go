package deps

import (
	"bytes"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/job/jobapi"
)

func command(cwd, path string, argv ...string) *jobapi.Program {
	p := &jobapi.Program{Cwd: []byte(cwd), Env: [][]byte{[]byte("PATH=" + path)}}
	for _, a := range argv {
		p.Argv = append(p.Argv, []byte(a))
	}
	return p
}

func has(l *jobapi.Likeness, path string) bool {
	want, _ := os.Stat(path)
	return slices.ContainsFunc(l.Files, func(s jobapi.Stamp) bool { is, _ := os.Stat(s.Path); return os.SameFile(is, want) })
}

// The libraries are those that the loader finds.
func TestLibraries(t *testing.T) {
	testenv.Program(t, "ldd")
	for _, path := range []string{"/bin/ls", "/bin/bash", "/usr/bin/tar"} {
		out, err := exec.Command("ldd", path).Output()
		if err != nil {
			t.Fatal(err)
		}
		l, libs := Describe(command("/", "/bin", path)), regexp.MustCompile(`/\S+`).FindAllString(string(out), -1)
		for _, lib := range append(libs, path) {
			if !has(l, lib) {
				t.Errorf("%s: no %s in %v", path, lib, l)
			}
		}
		if got := Unlike(l, command("/", "")); got != "" || len(libs) < 2 {
			t.Errorf("%s is unlike itself in %q; libraries %q", path, got, libs)
		}
	}
}

func TestLikeness(t *testing.T) {
	dir, err := os.MkdirTemp("/var/tmp", "needs") // /tmp is in no likeness
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(dir) })
	for name, text := range map[string]string{"tool": "#!/usr/bin/env inner\n", "inner": "#!/bin/sh\n", "other": "#!/bin/sh\n", "script": "#!/bin/sh\n# other\nx=$(tool)\n"} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o755); err != nil {
			t.Fatal(err)
		}
	}
	for _, argv := range [][]string{{"tool"}, {"./tool"}, {"script"}, {"sh", "-ec", "cd x && A=1 tool -v >out"}} {
		l := Describe(command(dir, dir+":/bin", argv...))
		if !has(l, dir+"/tool") || !has(l, dir+"/inner") || !has(l, "/bin/sh") || has(l, dir+"/other") {
			t.Errorf("%q: %v", argv, l)
		}
	}
	l := Describe(command(dir, dir, "tool"))
	if same, other := Unlike(l, command(dir, "")), Unlike(l, command("/usr", "")); same != "" || other != "/usr" {
		t.Errorf("in its directory %q, in another %q", same, other)
	}
	if err := os.Chtimes(dir+"/inner", time.Time{}, time.Unix(1, 0)); err != nil {
		t.Fatal(err)
	}
	if got := Unlike(l, command(dir, "")); got != dir+"/inner" {
		t.Errorf("with another interpreter: %q", got)
	}
	for _, argv := range [][]string{{"none"}, {"/bin/sh", "-c", "none -c a.c"}} {
		if l := Describe(command(dir, dir, argv...)); l != nil {
			t.Errorf("of %q, which is not here: %v", argv, l)
		}
	}
}

func TestHomeThatIsNamed(t *testing.T) {
	at := func(home string, argv ...string) *jobapi.Program {
		p := command("/", "/bin", argv...)
		p.Env = append(p.Env, []byte("HOME="+home))
		return p
	}
	for arg, named := range map[string]bool{"/var": true, "--out=/var/x": true, "echo > ~/x": true, "cd $HOME": true, "/various": false, "a~": false} {
		l := Describe(at("/var", "cat", arg))
		if same, other := Unlike(l, at("/var")), Unlike(l, at("/usr")); same != "" || (other != "") != named {
			t.Errorf("%s: with its home %q, with another %q", arg, same, other)
		}
	}
}

func FuzzObject(f *testing.F) {
	b, err := os.ReadFile("/bin/true")
	if err != nil {
		f.Fatal(err)
	}
	f.Add(b)
	f.Fuzz(func(t *testing.T, b []byte) {
		if o, _ := readObject(bytes.NewReader(b)); len(o.needed) > maxTable {
			t.Errorf("%d libraries", len(o.needed))
		}
		script(bytes.NewReader(b))
		(&loader{cache: b, read: true}).find("libnone.so", &object{}, "/", "")
	})
}
