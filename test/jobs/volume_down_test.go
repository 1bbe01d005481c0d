package jobs

import (
	"slices"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

// TestJobRestartsWhileVolumeIsDown cuts a job's node off together with the majority of a volume that the job writes to.
// The others cannot tell that volume from one that is down. The job restarts there, and the volume returns later.
func TestJobRestartsWhileVolumeIsDown(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Jobs)
	t.Parallel()
	const old = "n6"
	c := harness.Up(t, 6)
	c.Must("n1", "UNUM volume create v")
	v, root := c.VolumeNamed("n1", "v"), c.VolumeNamed("n1", "root")
	if !slices.Contains(v.Voters, old) || slices.Contains(root.Voters, old) {
		t.Fatalf("the volume is on %v, and the root volume on %v", v.Voters, root.Voters)
	}
	away, here := v.Voters[2:], v.Voters[0]
	c.Must(here, "mkdir /unum/q; for i in 1 2 3 4 5; do UNUM drain n$i; done")
	c.Must(here, `cd /; UNUM run --detach --restart sh -c 'echo $UNUM_NODE >>/unum/q/starts; sync /unum/q/starts; while echo $UNUM_NODE >>/unum/v/log; do sleep 0.05; done' old-attempt`)
	c.Must(here, "UNUM undrain "+here)
	c.QUntil(here, "uniq /unum/v/log", old)

	c.Lab("cut", strings.Join(away, ","))
	c.QUntil(here, "cat starts", old+"\n"+here)
	c.QWant(here, "UNUM run --on "+v.Voters[1]+" sh -c 'echo new >job; sync job'; cat job", "new")
	c.Lab("heal")

	c.QUntil(here, "uniq /unum/v/log", old+"\n"+here)
	c.QUntil(old, "pgrep -fc 'old-attemp[t]'", "0")
	c.QWant(old, "sync /unum; uniq /unum/v/log; cat starts", old+"\n"+here+"\n"+old+"\n"+here)
}
