package scripts

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
)

// output runs a command without the caller's git settings, and returns what it printed.
func output(t *testing.T, dir string, args ...string) string {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), args[0], args[1:]...)
	cmd.Dir, cmd.Env = dir, []string{"PATH=" + os.Getenv("PATH"), "GIT_CONFIG_NOSYSTEM=1"}
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%q: %v: %s", args, err, out)
	}
	return strings.TrimSpace(string(out))
}

// TestVersion checks the version of each kind of source tree. None has a tag.
func TestVersion(t *testing.T) {
	testenv.Program(t, "git")
	script, err := filepath.Abs("version")
	if err != nil {
		t.Fatal(err)
	}
	const setup = `
		release() { echo "var release = \"$1\"" > internal/cli/version.go; }
		commit() { git init -q; git add .; git -c user.name=t -c user.email=t@localhost commit -q --allow-empty -m t; }
		mkdir -p src/scripts src/internal/cli; cd src; cp "$0" scripts; release 1.2.0-dev
	`
	for _, c := range []struct{ name, steps, want string }{
		{"archive", ":", "1.2.0-dev"},
		{"archive in another repository", "(cd ..; commit)", "1.2.0-dev"},
		{"clone", "commit; commit", "1.2.0-dev.2"},
		{"edited clone", "commit; echo >> internal/cli/version.go", "1.2.0-dev.1-dirty"},
		{"shallow clone", `commit; commit; git clone -q --depth 1 "file://$PWD" ../s; cd ../s`, "1.2.0-dev"},
		{"archive of a release", "release 1.2.0", "1.2.0"},
		{"clone of a release", "release 1.2.0; commit", "1.2.0"},
	} {
		if got := output(t, t.TempDir(), "sh", "-ec", setup+c.steps+"; scripts/version", script); got != c.want {
			t.Errorf("%s: version %q, want %q", c.name, got, c.want)
		}
	}
	if got := output(t, ".", script); !regexp.MustCompile(`^\d+\.\d+\.\d+(-dev(\.\d+)?)?(-dirty)?$`).MatchString(got) {
		t.Errorf("this source has the version %q", got)
	}
}

// TestPackageOrder checks that dpkg takes each later version for an upgrade.
func TestPackageOrder(t *testing.T) {
	testenv.Program(t, "dpkg")
	debian := func(version string) string { return output(t, ".", "../packaging/deb-version", version) }
	for _, ascending := range [][]string{
		{"0.0.0-1559-g74940c2", "0.0.0-unknown", "0.5.0", output(t, ".", "./version")}, // a build that has no version, from a clone and an archive
		{"0.5.0-dev", "0.5.0-dev-dirty", "0.5.0-dev.999", "0.5.0-dev.999-dirty", "0.5.0-dev.1000", "0.5.0", "0.5.0-dirty", "0.6.0-dev"},
	} {
		for i, later := range ascending[1:] {
			output(t, ".", "dpkg", "--compare-versions", debian(ascending[i]), "lt", debian(later))
		}
	}
}
