package cli

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/cli/cmdenv"
)

// Without a daemon nobody knows which policy is in force, but which there are.
func TestPolicyShowWithoutADaemon(t *testing.T) {
	t.Setenv("UNUM_SOCKET", filepath.Join(t.TempDir(), "none"))
	out, err := said(t, "policy", "show")
	if want := strings.ReplaceAll(policyNames(), ", ", "\n") + "\n"; string(out) != want || !errs.Has(err, errs.Unavailable) || !strings.Contains(err.Error(), "try: unum up") {
		t.Errorf("%v\n%s", err, out)
	}
	if out, err := said(t, "policy", "show", "--json"); err == nil || len(out) > 0 {
		t.Errorf("%v\n%s", err, out)
	}
}

// TestUnentitled: a user to whom the record refuses something is told who may; other errors,
// and those that say what to type, stay as they are.
func TestUnentitled(t *testing.T) {
	for _, c := range []struct {
		uid  int
		err  error
		says string
	}{
		{1000, errs.E(errs.Permission, "read", "the audit", "uid 1000 may not"), "read the audit: uid 1000 may not\ntry: sudo unum "},
		{0, errs.E(errs.Permission, "read", "the audit", "uid 0 may not"), ""},
		{1000, errs.E(errs.Permission, "", "", "only root").WithRemedy("sudo unum token"), ""},
		{1000, errs.E(errs.NotFound, "read", "a key", "there is none"), ""},
		{1000, nil, ""},
	} {
		got := cmdenv.Unentitled(c.uid, c.err)
		if c.says == "" && got != c.err || c.says != "" && (!errs.Has(got, errs.Permission) || !strings.HasPrefix(got.Error(), c.says)) {
			t.Errorf("%d, %v: %v", c.uid, c.err, got)
		}
	}
}
