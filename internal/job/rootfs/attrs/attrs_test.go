package attrs

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/auth/idmap"
	"github.com/unum-os/unum/internal/base/testenv"
)

func TestApply(t *testing.T) {
	testenv.Root(t, "changing owners")
	var list []byte
	for _, e := range []Entry{{"su", 0, 42, 0o4755, ""}, {"ping", 0, 0, 0o755, "\x01\x00\x00\x02\x00\x20" + strings.Repeat("\x00", 14)},
		{"data", 33, 70000, 0o644, ""}, {"foreign", 5, 5, 0o644, ""}, {"gone", 6, 6, 0o644, ""}} {
		list = e.Append(list)
	}
	for want, m := range map[string]Mapping{
		"4711:90042:4755 90033:4711:644 4712:4711:644 24": {idmap.IDs{UID: 4711, GID: 4711}, Range{90001, 999}},
		"0:42:4755 33:70000:644 5:5:644 -1":               {}, // root's image has its capabilities already
	} {
		t.Chdir(t.TempDir())
		err := exec.Command("sh", "-ec", "umask 022; chmod 755 .; touch su ping data foreign image.attrs; chown 4711:4711 *; chown 4712 foreign").Run()
		err = errors.Join(err, os.WriteFile("image"+Suffix, list, 0o644), Apply("image", unix.AT_FDCWD, m))
		out, _ := exec.Command("stat", "--printf", "%u:%g:%a ", "su", "data", "foreign").Output()
		size, _ := unix.Getxattr("ping", CapabilityName, nil)
		if got := fmt.Sprint(string(out), size); got != want || err != nil {
			t.Errorf("%s, %v; want %s", got, err, want)
		}
	}
}

func FuzzEntry(f *testing.F) {
	const golden = `33 34 2755 "" "a b\n\xff"`
	if e, err := parse(golden); err != nil || e != (Entry{"a b\n\xff", 33, 34, 0o2755, ""}) {
		f.Errorf("%+v, %v", e, err)
	}
	f.Add(golden)
	f.Fuzz(func(t *testing.T, line string) {
		e, err := parse(line)
		if again, _ := parse(string(e.Append(nil))); err == nil && again != e {
			t.Errorf("%+v became %+v", e, again)
		}
	})
}
