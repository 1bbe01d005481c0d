package doctor

import (
	"context"
	"os"

	"github.com/unum-os/unum/internal/fs/fusefs"
)

// sync checks that the machine has the loop device through which the daemon learns of sync(2).
func (m *Machine) sync(context.Context) Finding {
	return judgeSync(fusefs.CheckSync(), os.Geteuid() == 0)
}

func judgeSync(err error, root bool) Finding {
	f := Finding{Code: "sync", Severity: Wanted, OK: err == nil, Text: "sync flushes /unum",
		Effect: "sync without a file name does not flush /unum; use sync /unum",
		Remedy: "as root, modprobe loop, and restart the node (a container needs /dev/loop-control and access to the loop devices)"}
	switch {
	case f.OK:
	case !root:
		f.Severity, f.Text = Info, "cannot tell whether this machine has loop devices: "+err.Error()
		f.Effect, f.Remedy = "if it has none, "+f.Effect, "sudo unum doctor"
	default:
		f.Text = "this machine has no usable loop device: " + err.Error()
	}
	return f
}
