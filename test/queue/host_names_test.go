package queue

import (
	"fmt"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

// TestHostNamesThatAreNotUnique: the host name of node n2 is another node's ID, and n3 and n4 have the same one.
func TestHostNamesThatAreNotUnique(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Queue)
	t.Parallel()
	c := harness.Up(t, 1)
	c.Lab("add", "--no-join", "--count", "3")
	c.InstallCommands("n1")
	c.Must("n1", "mkdir -m 1777 /unum/q")
	for i, host := range []string{"n3", "twin", "twin"} {
		token := strings.TrimSpace(c.Must("n1", "UNUM token --quiet"))
		c.Must(fmt.Sprint("n", i+2), "hostname "+host+"; UNUM join -d --config '' --log-file /run/unum.log n1:7400 "+token)
	}
	c.QUntil("n1", "sinfo -hN -t idle -o %N | sort | xargs", "id:n3 n1 n3 n4")
	c.QWant("n1", `srun -N4 sh -c 'echo $UNUM_NODE=$SLURMD_NODENAME' | sort | xargs`, "n1=n1 n2=n3 n3=id:n3 n4=n4")
	c.QWant("n1", `srun -w n4 sh -c 'echo $UNUM_NODE'`, "n4")
	c.QFails("n1", "srun -w twin true", 1, "2 nodes have this host name")
	c.QWant("n1", `scontrol create PartitionName=p Nodes=host:n3; scontrol update PartitionName=p MaxTime=10; srun -p p sh -c 'echo $UNUM_NODE'`, "n2")
}
