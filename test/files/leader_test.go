package files

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

// A volume's leader moves to its main writer without an error on any node, but not while that node is in maintenance. The
// spreading of leaders then takes only that node's other volumes.
func TestLeaderFollowsItsWriter(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Files)
	t.Parallel()
	c := harness.Up(t, 3)
	busy := []string{"root", "a", "b", "c", "d"}
	// Each node leads one of the idle volumes. The spreading would take the newer, busy ones first.
	c.Must("n1", "for v in idle1 idle2 idle3 a b c d; do UNUM volume create $v; done; mkdir /unum/root")
	first := c.RootLeader("n1")
	writer, reader := others(harness.ThreeNodes, first)[0], others(harness.ThreeNodes, first)[1]
	transfers := func(outcome string) (n float64) {
		for _, node := range harness.ThreeNodes {
			n += c.Metric(node, `unum_group_writer_transfers_total{outcome="`+outcome+`"}`)
		}
		return n
	}

	c.Must("n1", "UNUM maintenance "+writer)
	var writers []*harness.SyncingWriter
	for _, v := range busy {
		writers = append(writers, c.StartSyncingWriter(writer, "/unum/"+v+"/busy"))
	}
	harness.Until(t, "the writer refuses to lead", time.Minute, func() bool { return transfers("refused") > 0 })
	if c.RootLeader("n1") == writer || transfers("done") > 0 {
		t.Error("a node in maintenance got a leadership")
	}

	// Each read recalls the lease of the background writer, and so needs the leader.
	c.Must(first, "echo 0 > /unum/light")
	light := c.Spawn(first, "sh -c 'while sleep 0.5; do date > /unum/light || echo failed; done'")
	reads := c.Spawn(reader, "sh -c 'while sleep 0.1; do cat /unum/light >/dev/null || echo failed; done'")
	c.Must("n1", "UNUM maintenance --end "+writer)
	leads := func() (volumes []string) {
		for _, v := range c.Volumes(writer) {
			if v.Leader == writer {
				volumes = append(volumes, v.Name)
			}
		}
		slices.Sort(volumes)
		return volumes
	}
	slices.Sort(busy)
	harness.Until(t, "the writer leads its volumes, and no other", 2*time.Minute, func() bool { return slices.Equal(leads(), busy) })
	for _, w := range writers {
		w.Stop()
	}
	if moved := transfers("done"); moved == 0 || moved > float64(len(busy)) {
		t.Errorf("%v transfers for %d volumes", moved, len(busy))
	}
	if said := c.Must("n1", "cat "+strings.Join([]string{light, light + ".err", reads, reads + ".err"}, " ")); said != "" {
		t.Errorf("other nodes noticed: %s", said)
	}
}
