package lab

import (
	"testing"

	"golang.org/x/sys/unix"
)

func TestStalledDisk(t *testing.T) {
	l := upLab(t, "sd", 2)
	ctx := t.Context()
	const cd = "cd " + DefaultDataDir + "; "
	stall := func(dir string) {
		t.Helper()
		must(t, l.StallDisk(ctx, "n2"))
		want(t, l, "n2", cd+"mkdir "+dir+" >/dev/null 2>&1 & while [ ! -e "+dir+" ]; do grep -q '(mkdir) D' /proc/$!/stat && exit; sleep 0.01; done; exit 1", "")
	}

	stall("healed")
	must(t, l.StallDisk(ctx, "n2"))
	want(t, l, "n1", cd+"mkdir other", "")
	must(t, l.Heal(ctx, "n1"))
	want(t, l, "n2", cd+"test ! -e healed", "")
	must(t, l.Heal(ctx))
	want(t, l, "n2", cd+"timeout 60 sh -c 'until [ -e healed ]; do sleep 0.01; done'", "")

	stall("lost")
	must(t, l.Kill(ctx, "n2"))
	must(t, l.Start(ctx, "n2"))
	want(t, l, "n2", cd+"test -e healed && mkdir lost", "")

	// The cleanup checks that Down leaves nothing of a blocked writer, or of a node that died stalled.
	stall("down")
	must(t, l.StallDisk(ctx, "n1"))
	st, err := l.Status(ctx)
	must(t, err)
	if !st.Nodes[0].DiskStalled {
		t.Error("the status omits the stall")
	}
	must(t, unix.Kill(st.Nodes[0].Pid, unix.SIGKILL))
}
