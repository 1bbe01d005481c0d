package files

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

// noReplicaShell starts work that stops in the middle. Each result is in a file, followed by the exit code in NAME.code.
const noReplicaShell = harness.BackupShell + `
	spawn() { name=$1; shift; (set +e; "$@" >$name 2>$name.err; echo $? >$name.code) </dev/null >/dev/null 2>&1 & }
	stall() { (set +e; "$@"; echo $? >$name.status) | { dd bs=1 count=1 status=none; touch $name.begun; await 'test -e killed'; cat; }; return $(cat $name.status); }
	finished() { for name; do await "test -s $name.code"; test $(cat $name.code) = 0 || { echo $name: exit code $(cat $name.code); tail $name.err $name | cut -c-500; exit 1; }; done; }
	`

// Work on a node without a volume's replica continues when the node that it reads from dies.
func TestWorkOutlastsItsHolder(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Files)
	t.Parallel()
	c := harness.UpForBackups(t, t.TempDir(), 3, "--no-store", "2")
	const reader = "n5"
	run := func(script string) string {
		t.Helper()
		return c.Must(reader, noReplicaShell+"cd "+c.Dir+"\n"+script)
	}
	// The paths are long, so that no listing fits into the buffers between the holder and the pipe.
	c.OK(`unum volume create v; unum volume create small; echo data >/unum/small/file; cd /unum/v; echo old | tee first >second
		for i in $(seq 14); do d=$(printf %0250d $i); mkdir $d; cd $d; done; seq 8000 | xargs touch
		cd /unum/v; echo old | tee last >later; unum volume snapshot v s`, "")
	var holders []string
	harness.Until(t, "the volume is on the storage nodes", time.Minute, func() bool { holders = c.VolumeNamed("n1", "v").Voters; return len(holders) == 3 })
	if slices.Contains(holders, reader) {
		t.Fatalf("the volume is on %v", holders)
	}
	run(`unum find /unum/v >find.want; unum du -a /unum/v >du.want; unum volume send v --snapshot s >send.want
		spawn find stall unum find /unum/v; spawn du stall unum du -a /unum/v; spawn send stall unum volume send v --snapshot s
		spawn tx unum tx -- sh -ec 'cat /unum/v/first; touch tx.begun; until test -e killed; do sleep 0.1; done; cat /unum/v/last; echo new >/unum/v/first'
		spawn dry unum tx --dry-run --write-outside -- sh -ec 'cat /unum/v/second; touch dry.begun; until test -e killed; do sleep 0.1; done; cat /unum/v/later'
		for name in find du send tx dry; do await "test -e $name.begun -o -e $name.code"; done
		cat /unum/v/.snapshot/s/first; echo new >/unum/v/later; sync /unum/v/later
		spawn backup create b; await 'test -d b/data/*/volume-0 -o -e backup.code'`)

	c.Lab("kill", holders[0])
	if got := run(`touch killed; cat /unum/v/.snapshot/s/last; finished find du send tx dry backup
		for name in find du send; do cmp $name $name.want; done; cat tx dry /unum/v/first`); got != strings.Repeat("old\n", 5)+"new\n" {
		t.Errorf("the snapshot, two transactions and the file have %q", got)
	}
	run(`restore b --volume small --as copy; cmp /unum/small/file /unum/copy/file
		restore b --path /unum/v/later --to later; cmp later /unum/v/later; unum backup verify b --identity key`)
	if got := run("unum fsck || true"); !strings.Contains(got, fmt.Sprintf("the data on %s was not checked", holders[0])) || !strings.Contains(got, "volume v is checked: 8018 files") {
		t.Errorf("fsck without %s:\n%s", holders[0], got)
	}

	// No pin from the transaction's start survives.
	c.Lab("start", holders[0])
	run(`spawn again unum tx -- sh -ec 'cat /unum/small/file; touch again.begun; until test -e restarted; do sleep 0.1; done; cat /unum/v/last >/unum/small/file'
		await 'test -e again.begun -o -e again.code'`)
	for _, n := range holders {
		c.Lab("restart", n)
	}
	run("touch restarted; finished again; cmp /unum/small/file /unum/v/last; unum fsck")
}
