package passwd

import (
	"os"
	"slices"
	"testing"

	"github.com/unum-os/unum/internal/auth/passwd/passwdtest"
	"github.com/unum-os/unum/internal/base/errs"
)

func TestDirectoryAccount(t *testing.T) {
	passwdtest.Directory(t, "lea 2:*:50123:50100:Lea:/home/lea:/bin/sh\n", "staff:*:50100:lea 2\nlab:*:50200:lea 2\nother:*:50300:\n")
	a, err := ByName("lea 2")
	if err != nil || a.HomeDir != "/home/lea" {
		t.Fatalf("%+v, %v", a, err)
	}
	if b, err := ByUID(50123); err != nil || b != a {
		t.Errorf("by UID: %+v, %v", b, err)
	}
	if ids, err := a.IDs(); err != nil || ids.UID != 50123 || ids.GID != 50100 || !slices.Equal(ids.Groups, []uint32{50100, 50200}) {
		t.Errorf("%+v, %v", ids, err)
	}
}

func TestUnknownNames(t *testing.T) {
	for _, name := range []string{"no-such-user", "", "--help", "0", "+0", "\v0", "4294967296"} {
		if a, err := ByName(name); !errs.Has(err, errs.NotFound) {
			t.Errorf("%q: %+v, %v", name, a, err)
		}
	}
}

func TestBrokenGetent(t *testing.T) {
	for program, want := range map[string]errs.Class{"/missing": errs.NotFound, "/bin/false": errs.Unavailable, "/bin/echo": errs.Invalid} {
		dir := t.TempDir()
		if err := os.Symlink(program, dir+"/getent"); err != nil {
			t.Fatal(err)
		}
		t.Setenv("PATH", dir)
		if _, err := ByName("no-such-user"); !errs.Has(err, want) {
			t.Errorf("%s: %v", program, err)
		}
		if _, err := ByUID(0); err != nil {
			t.Errorf("%s: a local account: %v", program, err)
		}
	}
}
