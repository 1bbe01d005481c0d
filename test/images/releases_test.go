package images

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/job/migrate/criu"
	"github.com/unum-os/unum/test/harness"
)

// debianRoot returns a root of a release, with Python, make and some more, from the machine's own mirror. It is
// kept for the next run in the directory that UNUM_TEST_ROOTS names, if that is set.
func debianRoot(t *testing.T, release, packages string) string {
	dir := os.Getenv("UNUM_TEST_ROOTS")
	if dir == "" {
		dir = t.TempDir()
	}
	dir = filepath.Join(dir, release)
	harness.OnMachine(t, `test ! -e "$1/complete" || exit 0; rm -rf "$1"
		debootstrap --variant=minbase --include="python3,make$3" "$2" "$1" "$(sed -n 's/^URIs: *//p;T;q' /etc/apt/sources.list.d/debian.sources)"
		mkdir -p "$1$4"; cp -a "$4/." "$1$4"; touch "$1/complete"`, dir, release, packages, criu.Private)
	return dir
}

// TestDebianReleases: three machines with three releases of Debian, of which one has no compiler, are one computer.
func TestDebianReleases(t *testing.T) {
	testenv.Declare(t, testenv.Torture, testenv.Images)
	testenv.Program(t, "debootstrap")
	testenv.CRIU(t, criu.Find)
	const compiler = ",gcc,libc6-dev"
	c := harness.Up(t, 3, "--root", "n1="+debianRoot(t, "bookworm", compiler), "--root", "n2="+debianRoot(t, "trixie", ""), "--root", "n3="+debianRoot(t, "bullseye", compiler))
	long := func(node, script string) string {
		t.Helper()
		out, e, code := c.Unum(20*time.Minute, "lab", "exec", "--name", c.Name, node, "--", "sh", "-ec", "PATH=/root/bin:/usr/local/bin:/usr/bin:/bin; cd /root; "+script)
		if code != 0 {
			t.Fatalf("%s: %s: code %d: %s%s", node, script, code, out, e[max(0, len(e)-4000):])
		}
		return out
	}
	// on counts the lines of an output by the node that each begins with, and demands the same rest of all.
	on := func(what, out, rest string) {
		t.Helper()
		ran := map[string]int{}
		for line := range strings.Lines(out) {
			node, is, _ := strings.Cut(line, " ")
			if ran[node]++; is != rest {
				t.Errorf("%s: %q, want %q", what, line, rest)
			}
		}
		if t.Logf("%s: %v", what, ran); strings.Count(out, "\n") != 100 || len(ran) < 2 {
			t.Errorf("%s ran %v", what, ran)
		}
	}
	for _, node := range harness.ThreeNodes {
		version := long(node, `mkdir bin; python3 -m venv --without-pip venv; cat /etc/debian_version > $(echo venv/lib/*/site-packages)/release
			printf 'import os, sys\nprint(os.environ["UNU""M_NODE"], sys.version_info[1], open(os.path.dirname(__file__) + "/release").read(), end="")\n' > $(echo venv/lib/*/site-packages)/mine.py
			printf '#!/bin/sh\nexec /root/venv/bin/python -m mine\n' > bin/tool; chmod +x bin/tool
			unum run --on `+node+` tool | cut -c4-`)
		on(node+", a venv", long(node, "for i in $(seq 100); do unum run --not-on "+node+" venv/bin/python -m mine; done"), version)
		on(node+", unum each", long(node, "cd /unum; seq 100 | unum each --not-on "+node+" tool"), version)
	}

	for _, project := range []string{"hello", "tree"} {
		harness.OnMachine(t, `cd "$4"; `+harness.FetchSource+`; dpkg-source -q -x ./*.dsc "$1"; tar c "$1" | "$2" lab exec --name "$3" n1 -- tar x -C /unum`, project, c.Bin, c.Name, t.TempDir())
	}
	const build = `cd /unum/hello; export LC_ALL=C SOURCE_DATE_EPOCH=1700000000; make -s clean >&2; make -s -j8 %s hello >&2; ./hello; sha256sum hello`
	want := long("n1", "cd /unum/hello; ./configure --quiet >&2; make -s >&2; "+fmt.Sprintf(build, ""))
	for range 3 {
		if got := long("n1", fmt.Sprintf(build, `SHELL="unum sh" CC='echo $$UNUM_NODE >> /unum/ran; gcc'`)); got != want {
			t.Errorf("built on all nodes: %q, on one: %q", got, want)
		}
	}
	ran := map[string]int{}
	for node := range strings.FieldsSeq(long("n1", "cat /unum/ran")) {
		ran[node]++
	}
	if t.Logf("gcc ran on %v", ran); len(ran) != 3 {
		t.Errorf("gcc ran on %v", ran)
	}

	for _, node := range harness.ThreeNodes {
		// Where there is a compiler all commands have that one, and the program is the same as one made there alone.
		out := long(node, `cd /unum/tree; build() { make -s clean; make -s -j8 CFLAGS=-O0 "$@"; ./tree -d --noreport doc; if [ -e /usr/bin/gcc ]; then sha256sum tree; fi; }
			want=doc; if [ -e /usr/bin/gcc ]; then want=$(build); fi
			for i in $(seq 100); do test "$(build SHELL="unum sh")" != "$want" || echo right; done`)
		if n := strings.Count(out, "right\n"); n != 100 {
			t.Errorf("%s: %d of 100 builds are right", node, n)
		}
	}

	for _, node := range harness.ThreeNodes {
		got := long(node, "j=$(unum run --on "+node+" --detach "+counts+"); "+harness.UntilThere("count")+"; for to in n1 n2 n3 n1 n3 n2; do unum migrate $j $to >&2; "+goesOn+
			"done; touch stop; unum wait $j; unum logs $j")
		if got != "True #!/bin/sh\n" {
			t.Errorf("a job of %s that has moved: %q", node, got)
		}
	}
}
