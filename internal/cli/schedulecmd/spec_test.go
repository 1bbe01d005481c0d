package schedulecmd

import (
	"errors"
	"os"
	"testing"
)

func TestMachineZone(t *testing.T) {
	linked, copied, bare := t.TempDir(), t.TempDir(), t.TempDir()
	if err := errors.Join(os.Symlink("../usr/share/zoneinfo/Asia/Kolkata", linked+"/localtime"), os.WriteFile(copied+"/localtime", nil, 0o644)); err != nil {
		t.Fatal(err)
	}
	for _, c := range [][3]string{{"unset", linked, "Asia/Kolkata"}, {"unset", bare, "UTC"}, {"unset", copied, ""}, {"", linked, "UTC"},
		{"Europe/Oslo", linked, "Europe/Oslo"}, {":/usr/share/zoneinfo/Europe/Oslo", linked, "Europe/Oslo"}, {":" + linked + "/localtime", bare, "Asia/Kolkata"}} {
		if t.Setenv("TZ", c[0]); c[0] == "unset" {
			os.Unsetenv("TZ")
		}
		if got, err := machineZone(c[1]); got != c[2] || (err != nil) != (got == "") {
			t.Errorf("%q: got %q, %v", c, got, err)
		}
	}
}
