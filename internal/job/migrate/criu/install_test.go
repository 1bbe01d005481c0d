package criu

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"sync"
	"testing"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/testenv"
)

// A mirror is a directory with a suite of Debian that nobody has signed, and an apt that
// knows of nothing else. Its package criu holds scripts in the place of program and loader.
type mirror struct {
	t    *testing.T
	root string
	dir  string // where the copy is to be
}

// newMirror has the versions by suite.
func newMirror(t *testing.T, versions map[string]string) *mirror {
	if exec.Command("sh", "-c", "grep -qx ID=debian /etc/os-release && command -v apt-get").Run() != nil {
		testenv.Missing(t, "needs Debian")
	}
	m := &mirror{t: t, root: t.TempDir(), dir: t.TempDir() + "/unum/criu"}
	loader := map[string]string{"amd64": "x86_64-linux-gnu/ld-linux-x86-64.so.2", "arm64": "aarch64-linux-gnu/ld-linux-aarch64.so.1"}[runtime.GOARCH]
	for suite, v := range versions {
		tree := t.TempDir()
		putScript(t, tree+"/usr/sbin/criu", "echo Version: "+v)
		putScript(t, tree+"/usr/lib/"+loader, standInLoader)
		putScript(t, m.root+"/make", `set -e; umask 022; cd "$1"; mkdir DEBIAN
printf 'Package: criu\nVersion: 1\nArchitecture: %s\nMaintainer: m\nDescription: d\n' "$4" >DEBIAN/control
mkdir -p "$2"; cd "$2"; list=main/binary-$4/Packages; mkdir -p "dists/$3/${list%/*}"; dpkg-deb -Znone -b "$1" "$3.deb"
sum() { sha256sum <"$1" | cut -c1-64; }
{ cat "$1/DEBIAN/control"; echo "Filename: $3.deb"; echo "Size: $(wc -c <"$3.deb")"; echo "SHA256: $(sum "$3.deb")"; } >"dists/$3/$list"
cd "dists/$3"; printf 'Codename: %s\nDate: %s\nSHA256:\n %s %s %s\n' "$3" "$(date -Ru)" "$(sum "$list")" "$(wc -c <"$list")" "$list" >Release`)
		if out, err := exec.Command(m.root+"/make", tree, m.root+"/debian", suite, runtime.GOARCH).CombinedOutput(); err != nil {
			t.Fatalf("%v: %s", err, out)
		}
	}
	m.write("etc/apt.conf.d/hook", fmt.Sprintf("APT::Update::Post-Invoke { \"touch %s/hooked\"; };\n", m.root))
	m.write("etc/sources.list", "deb copy:"+m.root+"/debian stable main\n")
	m.write("apt.conf", fmt.Sprintf("Dir::Etc \"%s/etc\"; Dir::State \"%[1]s/state\"; Dir::Cache \"%[1]s/state\";\n", m.root))
	m.write("state/lists/lock", "")
	t.Setenv("APT_CONFIG", m.root+"/apt.conf")
	return m
}

func (m *mirror) write(name, text string) {
	path := filepath.Join(m.root, name)
	if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o755), os.WriteFile(path, []byte(text), 0o644)); err != nil {
		m.t.Fatal(err)
	}
}

// beforeApt has a line of shell run before each apt-get that fetches; $2 is its settings.
func (m *mirror) beforeApt(line string) {
	apt, err := exec.LookPath("apt-get")
	if err != nil {
		m.t.Fatal(err)
	}
	putScript(m.t, m.root+"/bin/apt-get", `[ "$1" != -c ] || { `+line+"; }\nexec "+apt+` "$@"`)
	m.t.Setenv("PATH", m.root+"/bin:"+os.Getenv("PATH"))
}

// asIfSigned stands in for Debian's signature, which no test can make.
func (m *mirror) asIfSigned() {
	m.beforeApt(`sed -i 's/signed-by=[^]]*/trusted=yes/' "${2%/*}/sources.list"`)
}

// expect fails unless the copy has the version and is alone; "" is no copy.
func (m *mirror) expect(version string) {
	m.t.Helper()
	if tool, err := first([][]string{copyIn(m.dir)}, versionTime); tool.Version != version {
		m.t.Errorf("found %q, want %q: %v", tool.Version, version, err)
	}
	left, _ := filepath.Glob(m.dir + "*")
	if len(left) != min(1, len(version)) {
		m.t.Errorf("there is %v", left)
	}
}

// TestInstall: of two at once one fetches, from the first suite that will do, in the place of
// a broken copy; apt's own state and hooks are left alone.
func TestInstall(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Migration)
	m := newMirror(t, map[string]string{"forky": "4.1.1", "sid": "4.2.1"})
	m.asIfSigned()
	putScript(t, m.dir+"/criu", "exit 1")
	putScript(t, m.dir+".new/copy/of-a-dead-one", "")
	var outs [2]bytes.Buffer
	var both sync.WaitGroup
	for i := range outs {
		both.Go(func() {
			if err := install(t.Context(), m.dir, &outs[i]); err != nil {
				t.Error(err)
			}
		})
	}
	both.Wait()
	if said := outs[0].String() + outs[1].String(); strings.Count(said, "Debian sid") != 1 || strings.Count(said, "CRIU 4.2.1 is in") != 2 {
		t.Errorf("they said:\n%s", said)
	}
	m.expect("4.2.1")
	for _, pattern := range []string{m.root + "/hooked", m.root + "/state/lists/*Release", m.dir + "/of-*"} {
		if found, _ := filepath.Glob(pattern); found != nil {
			t.Errorf("there is %v", found)
		}
	}
}

func TestInstallReadsDeb822(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Migration)
	m := newMirror(t, map[string]string{"forky": "4.2", "sid": "4.3"})
	m.asIfSigned()
	m.write("etc/sources.list", "")
	m.write("etc/sources.list.d/debian.sources", "Types: deb\nURIs: copy:"+m.root+"/debian/\nSuites: stable\nComponents: contrib main\n")
	if err := install(t.Context(), m.dir, io.Discard); err != nil {
		t.Error(err)
	}
	m.expect("4.2")
}

func TestInstallWantsASignature(t *testing.T) {
	m := newMirror(t, map[string]string{"sid": "4.2"})
	m.write("etc/apt.conf.d/lax", "Acquire::AllowInsecureRepositories true; APT::Get::AllowUnauthenticated true;\n")
	t.Setenv("LC_ALL", "C")
	var out bytes.Buffer
	if err := install(t.Context(), m.dir, &out); !errs.Has(err, errs.Unavailable) || !strings.Contains(out.String(), "is not signed") {
		t.Errorf("%v: %s", err, &out)
	}
	m.expect("")
}

func TestInstallElsewhere(t *testing.T) {
	m := newMirror(t, nil)
	m.write("etc/sources.list", "deb copy:"+m.root+"/another noble main\n")
	for _, lack := range []string{"uses no mirror of Debian", "has no apt"} {
		want := "this machine " + lack + ": install CRIU " + least + " or newer by the means of your distribution (unum doctor says how)"
		if err := install(t.Context(), m.dir, io.Discard); !errs.Has(err, errs.NotSupported) || err.Error() != want {
			t.Error(err)
		}
		t.Setenv("PATH", t.TempDir())
	}
}

// onWord calls its function when the word is written.
type onWord struct {
	word string
	do   func()
}

func (w onWord) Write(b []byte) (int, error) {
	if bytes.Contains(b, []byte(w.word)) {
		w.do()
	}
	return len(b), nil
}

func TestInstallIsGivenUp(t *testing.T) {
	m := newMirror(t, nil)
	m.beforeApt("echo stuck; exec sleep 1000")
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	if err := install(ctx, m.dir, onWord{"stuck", cancel}); !errors.Is(err, context.Canceled) {
		t.Error(err)
	}
	m.expect("")
}

// TestCopyOfInstalledProgram: the copy outlives the original's libraries. One that would search an image is refused.
func TestCopyOfInstalledProgram(t *testing.T) {
	testenv.Program(t, "gcc")
	for tags, version := range map[string]string{"--enable-new-dtags": "4.2", "--disable-new-dtags": ""} {
		m := &mirror{t: t, root: t.TempDir(), dir: t.TempDir() + "/unum/criu"}
		m.write("lib.c", `const char *version(void) { return "Version: 4.2"; }`)
		m.write("main.c", `int puts(const char *); const char *version(void); int main(void) { puts(version()); }`)
		build := exec.Command("sh", "-ec", `gcc -shared -fPIC -o libv.so lib.c; gcc -o criu main.c -L. -lv -Wl,-rpath,"$PWD",`+tags)
		build.Dir = m.root
		if out, err := build.CombinedOutput(); err != nil {
			t.Fatalf("%v: %s", err, out)
		}
		err := install(t.Context(), m.dir, io.Discard, m.root+"/criu")
		if version != "" && err != nil || version == "" && !strings.Contains(fmt.Sprint(err), "RPATH") {
			t.Errorf("%s: %v", tags, err)
		}
		if err := os.RemoveAll(m.root); err != nil {
			t.Fatal(err)
		}
		m.expect(version)
	}
}
