package backup

import (
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

// A rollback that another program disturbs says so, and its repetition completes.
func TestDisturbedVolumeRestore(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Backup)
	t.Parallel()
	c := harness.UserLab{Cluster: harness.Up(t, 1)}
	const restored = "unum volume restore v s; diff -r v/.snapshot/s v; test $(ls v/.snapshot | grep -c ^unum) = 0"
	c.MustAs("n1", `unum volume create v; unum volume set v --quota 8MiB; head -c 6M /dev/urandom > v/old; echo > v/log; unum volume snapshot v s
		rm v/old; sync /unum; until head -c 6M /dev/urandom > v/new; do sleep 0.1; done; sync /unum`)
	c.MustAs("n1", "exec 3<v/new; unum volume restore v s 2>/run/said && exit 1; test $? = 125")
	c.ContainsAs("n1", "cat /run/said", "it is half done")
	c.ContainsAs("n1", "cat /run/said", "keep removed files open")
	c.MustAs("n1", restored)

	// This program writes throughout the rollback.
	const writing = `rm v/old; (while :; do echo >> v/log; done) >/dev/null 2>&1 & trap "kill $!; wait" EXIT; until [ $(wc -c < v/log) -gt 1 ]; do :; done; `
	c.FailsAs("n1", writing+"unum volume restore v s", "another program changed /unum/v/log")
	c.MustAs("n1", restored)
	c.ContainsAs("n1", writing+"unum volume restore --force v s 2>&1", "another program changed /unum/v/log")

	// The root volume keeps what Unum has added since the snapshot, and is checked all the same.
	c.MustAs("n1", "echo > log; mkdir -p .roots/0; unum notify root early; unum volume snapshot --alone root s; mkdir -p .roots/0/image/bin .agents/0; touch .agents/0/a gone; unum notify root kept")
	c.FailsAs("n1", `(while :; do echo >> log; done) >/dev/null 2>&1 & trap "kill $!; wait" EXIT; until [ $(wc -c < log) -gt 1 ]; do :; done
		unum volume restore root s`, "another program changed /unum/log")
	c.ContainsAs("n1", "unum volume restore root s; test ! -e gone; ls .agents/0/a .roots/0/image/bin", "restored as it was")
	c.ContainsAs("n1", "unum notices", "kept")
}
