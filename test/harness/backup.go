package harness

import (
	"regexp"
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
)

// BackupLab is a cluster whose scripts run in a directory that outlives it, with the age key "key".
type BackupLab struct {
	*Cluster
	Dir string
}

// UpForBackups makes a lab whose scripts run in dir, and creates the key there if it is missing.
func UpForBackups(t *testing.T, dir string, nodes int, flags ...string) BackupLab {
	testenv.Program(t, "age-keygen")
	c := BackupLab{Up(t, nodes, flags...), dir}
	c.OK("test -e key || age-keygen -o key", "")
	return c
}

// BackupShell defines the shell functions of a BackupLab's scripts.
const BackupShell = `set -e; exec 2>&1; unset $(env | grep -ioE '^(aws_[a-z0-9_]*|[a-z]*_proxy)')
	create() { unum backup create --recipient $(age-keygen -y key) "$@"; }
	restore() { unum backup restore --identity key "$@"; }
	tree() (cd $1; find . -printf '%P %y %m %U %G %l\n' ! -type d -printf '%P %n %T@ %s\n' | sort; find . -type f -size -99M -exec md5sum {} + | sort)
	await() { until eval "$1" >/dev/null 2>&1; do sleep 0.02; done; }
	`

// Exits runs a script on n1, and checks its exit code and that its output matches a pattern.
func (c BackupLab) Exits(code int, script, pattern string) {
	c.T.Helper()
	if out, got := c.Sh("n1", BackupShell+"cd "+c.Dir+"\n"+script); got != code || !regexp.MustCompile("(?s)"+pattern).MatchString(out) {
		c.T.Fatalf("%s\ncode %d: %s\nwant code %d and %q", script, got, out, code, pattern)
	}
}

// OK is Exits for a script that must succeed.
func (c BackupLab) OK(script, pattern string) { c.T.Helper(); c.Exits(0, script, pattern) }
