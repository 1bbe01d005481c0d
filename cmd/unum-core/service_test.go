package main

import (
	"slices"
	"testing"

	"github.com/spf13/cobra"

	"github.com/unum-os/unum/internal/daemon"
	"github.com/unum-os/unum/internal/errs"
)

// A later up -d restarts the unit's node, and never replaces it with a new cluster.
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
	if err := mayFound("/var/lib/unum", saved); !errs.Has(err, errs.Exists) {
		t.Errorf("a new cluster in another directory: %v", err)
	}
	if mayFound("/srv/unum/", saved) != nil || mayFound("/var/lib/unum", nil) != nil {
		t.Error("a new cluster that displaces no node is refused")
	}
}
