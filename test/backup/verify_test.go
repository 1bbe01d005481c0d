package backup

import (
	"fmt"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

// A scheduled verification finds decay without the private key, and every node reports it until the damaged backups
// are gone. A pin outlasts retention, and the removal of the schedules' node is reported.
func TestScheduledVerification(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Backup)
	t.Parallel()
	c := harness.UpForBackups(t, t.TempDir(), 3)
	u, in := harness.UserLab{Cluster: c.Cluster}, "cd "+c.Dir+"; "
	verify := func(result string) {
		t.Helper()
		u.MustAs("n1", "unum schedule run backup-verify")
		u.AwaitAs("n1", harness.LastRun("backup-verify"), result)
	}
	schedule := fmt.Sprintf("unum backup schedule b --tz UTC --when '0 %d * * *' ", time.Now().UTC().Add(-2*time.Hour).Hour())
	c.Exits(125, schedule+"--verify", "no backup repository")
	c.OK("head -c 2M /dev/urandom > /unum/f; create b --pin --json > first; grep pinned first; create b --keep-last 1; unum backup list b", "true.*full, encrypted, pinned.*incremental, encrypted ")
	c.OK(schedule+"--recipient $(age-keygen -y key); "+schedule+"--verify", "schedule backup runs.*schedule backup-verify runs")
	verify("succeeded")
	u.ContainsAs("n2", "unum backup status", "(checksums)")

	c.OK(`printf ROT | dd of="$(find b -name '*.part' -size +1M)" bs=1 seek=500000 conv=notrunc status=none`, "")
	verify("failed")
	u.AwaitAs("n2", "unum status --json", "backup-damaged")
	c.OK("curl -fsS http://127.0.0.1:7401/metrics | grep ^unum_backup_", "damaged 1\n.*last_verification_timestamp_seconds 1\\..*unverified 0")
	const first = `first=$(grep -oE '[0-9]{8}T[0-9]{6}Z' first); `
	c.OK("create b --keep-last 1; unum backup status", " damaged .*cannot be restored completely")
	c.Exits(125, first+"unum backup prune b --backup $first", "is pinned")
	c.OK(first+"unum backup unpin b $first; unum backup prune b --keep-last 1; unum backup verify b --identity key; unum backup status", "removed backup.* ok .*backup,backup-verify")
	u.AwaitAs("n2", "unum status --json | grep -q backup- || echo clear", "clear")

	u.MustAs("n1", in+"mv b away")
	verify("failed")
	u.AwaitAs("n2", "unum status --json", "backup-unverified")

	c.Lab("kill", "n1")
	u.AwaitAs("n2", "unum backup status", "did not finish") // a new leader has been elected
	u.ContainsAs("n2", "unum remove --force n1 2>&1", "warning: schedule backup for the backups in "+c.Dir+"/b runs only on n1")
	u.AwaitAs("n3", "unum status --json", "backup-failed")
	u.ContainsAs("n3", "unum backup status", "no longer in the cluster")
}
