package upgrade

import (
	"regexp"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

// TestBackupsAcrossReleases takes backups at each stage of an upgrade, and restores them onto clusters of both releases.
func TestBackupsAcrossReleases(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Upgrade)
	now, old := harness.BuiltBinary(t), release(t, latestRelease)
	testenv.Program(t, "age-keygen")
	testenv.ParallelAfterSetup(t)
	dir := t.TempDir()
	if !t.Run("create", func(t *testing.T) { backUpEachStage(backupSite{harness.UpBinary(t, old, nil, 2), dir, "n1", old}, now) }) {
		return
	}
	for name, bin := range map[string]string{"old": old, "new": now} {
		for _, backup := range []string{"by-old", "by-new", "finalized"} {
			t.Run(backup+" onto "+name, func(t *testing.T) {
				s := backupSite{harness.UpBinary(t, bin, nil, 1), dir, "n1", bin}
				s.restores(backup)
				s.ok("unum volume receive sent < sent; cat /unum/sent/f", "content\n$")
			})
		}
	}
}

// backUpEachStage upgrades a cluster of two nodes.
func backUpEachStage(old backupSite, now string) {
	mixed := old.upgraded("n2", now)
	mixed.ok(`age-keygen -o key; unum volume create v; unum volume set v --quota 500M; echo content > /unum/v/f
		unum user add ana --uid 4001; echo hidden | unum secret set token; scontrol create PartitionName=short Nodes=ALL Default=YES MaxTime=90 Movable=YES
		cd /unum; sbatch --hold -J waiting --wrap true; unum schedule add @yearly --name yearly -- true`, "")
	installed := old
	installed.bin = now // the daemon of n1 is still old
	old.ok("create by-old", "")
	mixed.ok("create by-new", "")
	old.ok("head -c 1M /dev/urandom > /unum/v/a; create shared", `\(full`)
	mixed.ok("echo 1 > /unum/v/log; create shared", `\(incremental`)
	installed.ok("echo 2 >> /unum/v/log; create shared", `\(incremental`)
	old.ok("echo 3 >> /unum/v/log; create shared --keep-last 2; unum backup verify shared --identity key", `\(incremental.*removed.*: ok\n.*: ok\n$`)

	finalized := old.upgraded("n1", now)
	finalized.ok("unum upgrade finalize; create finalized; unum volume send v > sent", "")
	finalized.ok("echo 4 >> /unum/v/log; create shared", `\(incremental`)
	old.ok("restore shared --volume v --as whole; cmp /unum/v/a /unum/whole/a; cat /unum/whole/log", "1\n2\n3\n4\n$")
}

// A backupSite runs the commands of one release on one node, in a directory that outlives the cluster.
type backupSite struct {
	c              *harness.Cluster
	dir, node, bin string
}

// upgraded restarts a node's daemon with bin, and returns the site for that node.
func (s backupSite) upgraded(node, bin string) backupSite {
	s.c.T.Helper()
	restartWith(s.c, node, bin)
	return backupSite{s.c, s.dir, node, bin}
}

// restores restores a backup of backUpEachStage, and checks its files and definitions.
func (s backupSite) restores(backup string) {
	s.c.T.Helper()
	s.ok("restore "+backup, "restored the cluster")
	s.ok("cat /unum/v/f; unum volume list; unum user list; unum secret list; unum schedule list; squeue; scontrol show partition short",
		strings.Join([]string{"^content", "500", "ana", "token", "yearly", "waiting", "MaxTime=01:30:00"}, ".*"))
}

func (s backupSite) ok(script, pattern string) { s.c.T.Helper(); s.exits(0, script, pattern) }

// exits runs a script, and checks its exit code and that its output matches a pattern.
func (s backupSite) exits(code int, script, pattern string) {
	s.c.T.Helper()
	commands := "PATH=$(mktemp -d -p /run):$PATH; b=${PATH%%:*}; for name in unum sbatch scontrol squeue; do ln -s " + s.bin + " $b/$name; done\n"
	out, got := s.c.Sh(s.node, harness.BackupShell+commands+"cd "+s.dir+"\n"+script)
	if got != code || !regexp.MustCompile("(?s)"+pattern).MatchString(out) {
		s.c.T.Fatalf("%s: %s\ncode %d: %s\nwant code %d and %q", s.node, script, got, out, code, pattern)
	}
}
