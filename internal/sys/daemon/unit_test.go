package daemon

import (
	"errors"
	"os"
	"slices"
	"strings"
	"testing"
)

func FuzzParseDropIn(f *testing.F) {
	f.Add("/srv/unum")
	f.Add("")
	f.Add("/srv/a b/100%%$$HOME\"\\n\\\nExecStart=/bin/false")
	f.Fuzz(func(t *testing.T, dir string) {
		_, _ = parseDropIn(dir) // must not panic
		argv, env := []string{"/usr/bin/unum", "up", "--config", "", "--dir", dir}, []string{"UNUM_CRIU=" + dir}
		text := dropInText(argv, env, dir)
		if s, err := parseDropIn(text); err != nil || s.Dir != dir || !slices.Equal(s.Argv, argv) || !slices.Equal(s.Env, env) {
			t.Errorf("%+v, %v from\n%s", s, err, text)
		}
		if _, err := parseDropIn(strings.TrimSuffix(text, "\n") + " --mount /m\n"); err == nil {
			t.Error("a flag that was added by hand is ignored")
		}
	})
}

func TestEditedUnit(t *testing.T) {
	exe, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	own := dropInText([]string{exe, "up"}, nil, "/d")
	if err := foreignCommand(append([]string{exe + " up"}, execStarts(own)...), own, exe); err != nil {
		t.Errorf("the package's unit: %v", err)
	}
	for _, commands := range [][]string{{exe + " up --dir /srv/unum"}, {"/usr/bin/nice " + exe + " up $FLAGS"}, {exe + " up", exe + " up --dir /srv/unum"}} {
		var edited *EditedError
		if err := foreignCommand(commands, "", exe); !errors.As(err, &edited) || !edited.MaySetDir() {
			t.Errorf("%q: %v", commands, err)
		}
	}
}
