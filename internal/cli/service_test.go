package cli

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/spf13/cobra"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/member/config"
	"github.com/unum-os/unum/internal/node"
	"github.com/unum-os/unum/internal/sys/daemon"
)

func TestUpgradeCheckNeedsANode(t *testing.T) {
	if got := refused(t, "upgrade check --config= --dir "+t.TempDir()); !strings.Contains(got, "there is no node here") {
		t.Errorf("%q", got)
	}
}

// A later up -d restarts the unit's node.
func TestSavedSettings(t *testing.T) {
	saved := &daemon.Saved{Dir: "/srv/unum", Argv: []string{"/usr/bin/unum", "up", "--config", "", "--dir", "/srv/unum", "--log-file", "/srv/log"}}
	for _, c := range []struct {
		given, want []string
		log         string
	}{
		{[]string{"-d", "--wait", "1s"}, []string{"--dir", "/srv/unum"}, "/srv/log"},
		{[]string{"-d", "--log-file", "/l"}, []string{"--dir", "/srv/unum"}, "/l"},
		{[]string{"-d", "--labels", "place=attic"}, []string{"--labels", "place=attic"}, defaultLog},
	} {
		var s starting
		var cmd cobra.Command
		nodeFlags(&cmd, &s)
		if err := cmd.ParseFlags(c.given); err != nil {
			t.Fatal(err)
		}
		if err := s.inherit(saved); err != nil || !slices.Equal(s.flags.Args(), c.want) || s.log != c.log {
			t.Errorf("up %v: flags %v, log %s, %v", c.given, s.flags.Args(), s.log, err)
		}
	}
}

func TestUpKeepsTheUnitsDirectory(t *testing.T) {
	file := filepath.Join(t.TempDir(), "unum.toml")
	if err := os.WriteFile(file, []byte(`dir = "/data"`), 0o600); err != nil {
		t.Fatal(err)
	}
	byFlag := &daemon.Saved{Dir: "/srv/unum", Argv: []string{"unum", "up", "--dir", "/srv/unum"}}
	byFile := &daemon.Saved{Dir: "/srv/unum", Argv: []string{"unum", "up", "--config", file}}
	otherDir := &daemon.EditedError{Commands: []string{"unum up --dir /srv/unum"}}
	sameDir := &daemon.EditedError{Commands: []string{"unum up --log-level debug"}}
	for name, c := range map[string]struct {
		args            string
		saved           *daemon.Saved
		obstacle        error
		founds, resumes bool
	}{
		"first start":             {"", nil, nil, true, true},
		"no systemd":              {"", nil, errors.New("systemd does not run here"), true, true},
		"same directory":          {"--dir /srv/unum/", byFlag, nil, true, true},
		"another flag":            {"--log-level debug", byFlag, nil, false, false},
		"typed directory":         {"--dir /data", byFlag, nil, false, true},
		"file that a flag hid":    {"--config " + file, byFlag, nil, false, false},
		"file changed":            {"--config " + file, byFile, nil, false, true},
		"file dropped":            {"", byFile, nil, false, false},
		"edited directory":        {"", nil, otherDir, false, false},
		"edited, typed directory": {"--dir /data", nil, otherDir, true, true},
		"edited log level":        {"", nil, sameDir, false, true},
	} {
		var s starting
		var cmd cobra.Command
		nodeFlags(&cmd, &s)
		if err := cmd.ParseFlags(append([]string{"--config", ""}, strings.Fields(c.args)...)); err != nil {
			t.Fatal(err)
		}
		l, err := config.Load(s.file, &s.flags)
		if err != nil {
			t.Fatal(err)
		}
		for isNode, allowed := range map[bool]bool{false: c.founds, true: c.resumes} {
			err := checkDir(node.Config{Dir: l.Dir, Settings: l.Values()}, isNode, c.saved, c.obstacle)
			if allowed && err != nil || !allowed && !errs.Has(err, errs.Exists) {
				t.Errorf("%s, directory holds a node: %v: %v", name, isNode, err)
			}
		}
	}
}
