package doctor

import (
	"context"
	"errors"
	"io"
	"os/exec"
	"slices"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/job/migrate/criu"
)

// TestCRIUIsAdvice: what is wrong with CRIU is said, and keeps no node from running.
func TestCRIUIsAdvice(t *testing.T) {
	testenv.Root(t, "for criu check")
	for _, c := range []struct{ version, code, text string }{
		{"3.17.1", "criu", "CRIU 3.17.1 is too old, 4.2 is needed"},
		{"4.2", "criu-check", "criu check fails: Error (a.c:1): no kcmp"},
	} {
		path := t.TempDir() + "/criu"
		write := exec.Command("sh", "-c", `cat >"$0" && chmod 755 "$0"`, path)
		write.Stdin = strings.NewReader("#!/bin/sh\n[ $1 = check ] || exec echo Version: " + c.version +
			"\necho 'Warn  (a.c:0): hm'; echo 'Error (a.c:1): no kcmp'; echo Does not look good.; exit 1\n")
		if err := write.Run(); err != nil {
			t.Fatal(err)
		}
		t.Setenv(criu.Env, path)
		fs := new(Machine).criu(t.Context())
		if f := find(t, fs, c.code); f.OK || f.Text != c.text || !strings.Contains(f.Effect, "cannot be moved") || f.Fixable() || !Good(fs) {
			t.Errorf("%+v", fs)
		}
	}
}

// TestRealCRIU: the one that the tests of moves use is found, and likes the kernel.
func TestRealCRIU(t *testing.T) {
	testenv.CRIU(t, criu.Find)
	fs := new(Machine).criu(t.Context())
	if !find(t, fs, "criu").OK || !find(t, fs, "criu-check").OK || !find(t, fs, "criu-processor").OK ||
		find(t, fs, "criu-images").OK != strings.Contains(fs[0].Text, "/unum/criu/") {
		t.Errorf("%+v", fs)
	}
}

// TestCRIUThatCannotDescribeTheProcessor passes its own check, and still moves no job.
func TestCRIUThatCannotDescribeTheProcessor(t *testing.T) {
	testenv.Root(t, "for criu check")
	path := t.TempDir() + "/criu"
	write := exec.Command("sh", "-c", `cat >"$0" && chmod 755 "$0"`, path)
	write.Stdin = strings.NewReader("#!/bin/sh\necho Version: 4.2; [ $1 != cpuinfo ]\n")
	if err := write.Run(); err != nil {
		t.Fatal(err)
	}
	t.Setenv(criu.Env, path)
	if f := find(t, new(Machine).criu(t.Context()), "criu-processor"); f.OK || !strings.Contains(f.Effect, "cannot be moved") {
		t.Errorf("%+v", f)
	}
}

func TestCRIUForImages(t *testing.T) {
	installed := criu.Tool{Argv: []string{"/usr/sbin/criu"}}
	for env, fixable := range map[string]bool{"": true, "/usr/sbin/criu": false} {
		t.Setenv(criu.Env, env)
		if f := criuForImages(installed); f.OK || f.Fixable() != fixable {
			t.Errorf("%s=%s: %+v", criu.Env, env, f)
		}
	}
}

func TestCRIUNotes(t *testing.T) {
	for dir, want := range map[string]bool{"/dev/shm": true, "/proc": false, "/no/such": false} {
		if f := criuNotes(dir); f.OK != want {
			t.Errorf("%+v", f)
		}
	}
}

// TestMend: a fix that is a function is heard line by line, and its failure stops no other.
func TestMend(t *testing.T) {
	testenv.Root(t, "to fix")
	mend := func(_ context.Context, out io.Writer) error {
		io.WriteString(out, "one\nt")
		io.WriteString(out, "wo\n")
		return errors.New("no mirror")
	}
	var told []string
	err := Fix(t.Context(), []Finding{{Mend: mend}, {OK: true, Mend: mend}, {Fix: [][]string{{"true"}}}}, func(s string) { told = append(told, s) })
	if want := []string{"one", "two", "failed: no mirror", "running: true"}; err != nil || !slices.Equal(told, want) {
		t.Errorf("%v, told %q", err, told)
	}
}
