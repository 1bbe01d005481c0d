package upgrade

import (
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/cluster/clusterversion"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/sys/daemon"
)

const v05, v06 = clusterversion.Release05, clusterversion.Release06

// wantError checks that err is nil if want is empty, and otherwise contains it.
func wantError(t *testing.T, what any, err error, want string) {
	t.Helper()
	if (err == nil) != (want == "") || err != nil && !strings.Contains(err.Error(), want) {
		t.Errorf("%v: %v, want %q", what, err, want)
	}
}

func TestCheckVersions(t *testing.T) {
	for _, c := range []struct {
		running, installed string
		oldest             clusterversion.Version
		want               string
	}{
		{"0.5.0-dev.2338", "0.6.0", v05, ""},
		{"0.6.0", "0.5.0-dev", v05, ""},
		{"0.6.1", "0.6.0", v06, ""},
		{"0.6.0", "0.7.0", v06, ""},
		{"0.6.0", "0.5.0-dev", v06, "was finalized"},
		{"0.6.0", "0.7.0", v05, "finalized first"},
		{"0.5.0", "0.7.0", v05, "more than one release"},
		{"0.6.0", "0.0.0", v05, "cannot open the data directory"},
		{"0.6.0", "banana", v05, "no known release"},
	} {
		wantError(t, c, CheckVersions(c.running, c.installed, c.oldest), c.want)
	}
}

func TestUpArguments(t *testing.T) {
	for given, want := range map[string]string{
		"up":                                "up",
		"up --config  --dir /d --share=0.3": "up --config  --dir /d --share=0.3",
		"up --without n2 --peer=a --dir d":  "up --dir d",
		"up --restored --dir d":             "up --dir d",
		"join --no-store a:7400 - --repair --labels a=b": "up --labels a=b",
		"witness --key-command --client a:7400 -":        "up --key-command --client",
		"join --dir /d -- --odd -":                       "up --dir /d",
	} {
		if got := strings.Join(UpArguments(strings.Split(given, " ")), " "); got != want {
			t.Errorf("%q: %q, want %q", given, got, want)
		}
	}
	l := daemon.Launch{Args: []string{"up", "--config", "", "--key-command", "cat 'a b'"}}
	if got, want := startCommand(l, "/opt/unum"), `sudo /opt/unum up --config '' --key-command 'cat '\''a b'\''' -d`; got != want {
		t.Errorf("%s, want %s", got, want)
	}
}

func FuzzUpArguments(f *testing.F) {
	f.Add("join --no-store a:7400 - --peer=x --dir /d")
	f.Fuzz(func(t *testing.T, line string) {
		once := UpArguments(strings.Split(line, " "))
		if twice := UpArguments(once); !slices.Equal(once, twice) {
			t.Errorf("a second restart changes %q to %q", once, twice)
		}
	})
}

// install writes a program that prints a version, after it has run a script.
func install(t *testing.T, path, version, script string) {
	t.Helper()
	if err := os.WriteFile(path, []byte("#!/bin/sh\n"+script+"\necho '{\"version\": \""+version+"\"}'\n"), 0o755); err != nil {
		t.Fatal(err)
	}
}

func TestDescribeTriesTheSettings(t *testing.T) {
	exe := filepath.Join(t.TempDir(), "unum")
	l := daemon.Launch{Args: []string{"join", "a:7400", "-", "--config=my.toml", "--new", "1"}}
	for refused, want := range map[string]string{"up --config=my.toml --new 1 --help": "refuses the node's settings: no", "config --config my.toml": "refuses the node's settings: no",
		"version --json": "does not run: no", "nothing": ""} {
		install(t, exe, "0.5.0", `[ "$*" != "`+refused+`" ] || { echo unum: no >&2; exit 125; }`)
		if got := Describe(t.Context(), l, exe, "0.6.0", v05).Obstacle; (got == "") != (want == "") || !strings.Contains(got, want) {
			t.Errorf("a program that refuses %q: %q, want %q", refused, got, want)
		}
	}
}

func TestSuccessor(t *testing.T) {
	for _, c := range []struct {
		installed string
		oldest    clusterversion.Version
		want      string
	}{
		{"0.6.1", v06, ""},
		{"0.5.0", v05, ""},
		{"0.5.0", v06, "cannot open the data directory"},
		{"0.0.0", v05, "cannot open the data directory"},
	} {
		exe := filepath.Join(t.TempDir(), "unum")
		var steps []string
		s := &Service{cfg: Config{Role: state.RoleStore, Build: "0.6.0", Exe: exe, Log: slog.New(slog.DiscardHandler),
			Oldest: func() clusterversion.Version { return c.oldest }, Conditions: func() []*api.Condition { return nil },
			HandOver: func() error { steps = append(steps, "hand over"); return nil }, Restart: func() error { steps = append(steps, "restart"); return nil }}}
		install(t, exe, c.installed, "")
		wantError(t, c, s.CheckSuccessor(), c.want)

		var want []string
		if c.want == "" {
			want = []string{"hand over", "restart"}
		}
		if refusal := s.restart(t.Context(), 1); !strings.Contains(refusal, c.want) || !slices.Equal(steps, want) {
			t.Errorf("%v: refusal %q and steps %q", c, refusal, steps)
		}
	}
}
