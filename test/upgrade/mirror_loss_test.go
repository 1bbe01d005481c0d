package upgrade

import (
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

// TestMirrorKeepsStatesBesideTheRelease has the source lose data, first with the latest release at the source, and then
// with that release at the mirror.
func TestMirrorKeepsStatesBesideTheRelease(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Upgrade)
	old := harness.Release(t, harness.LatestRelease)
	testenv.ParallelAfterSetup(t)
	c := harness.UpRelease(t, old, 1, "--sites", "2")
	const source, mirror, create = "n1", "n2", "UNUM volume create v && UNUM site grant b --volume v --mirror"
	c.Must(mirror, "UNUM site link a "+c.Must(source, "UNUM site invite b"))
	c.Must(source, create)
	c.Must(mirror, "UNUM volume mirror a:v --every 1h --keep 1h")
	c.Replace(mirror, c.Bin)

	c.WriteLostFile(source, "/unum/v/first")
	c.AwaitSuccess(mirror, `UNUM volume mirror a:v 2>&1 | grep '"first"'`)
	c.Must(source, "rm /unum/v/first; echo precious > /unum/v/today")
	c.Prints(mirror, "UNUM volume mirror a:v >/dev/null && ls /unum/v", "today")
	c.Must(source, "UNUM volume delete --force v && "+create+" && echo good > /unum/v/second")
	c.Prints(mirror, "UNUM volume mirror a:v 2>&1 | grep -q replaced- && ls /unum/v", "second")

	c.Replace(source, c.Bin)
	c.WriteLostFile(source, "/unum/v/second")
	c.AwaitSuccess(mirror, `UNUM volume mirror a:v 2>&1 | grep 'lacks.*"second"'`)
	c.Replace(mirror, old)
	c.AwaitSuccess(mirror, `UNUM volume mirror a:v 2>&1 | grep 'read "second"'`)
	c.Must(source, "echo repaired > /unum/v/second")
	c.AwaitSuccess(mirror, "UNUM volume mirror a:v && grep repaired /unum/v/second")
	c.Lab("clock", source+","+mirror, "+3h")
	c.AwaitSuccess(mirror, "UNUM volume mirror a:v && test $(ls /unum/v/.snapshot | grep -c ^mirror-) = 1")
	c.Prints(mirror, "cd /unum/v/.snapshot; echo $(cat replaced-*/today before-loss-*/second)", "precious good")
}

// TestSourceProtectsAMirrorOfTheRelease has the source lose the state that a mirror of the latest release shows.
func TestSourceProtectsAMirrorOfTheRelease(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Upgrade)
	old := harness.Release(t, harness.LatestRelease)
	testenv.ParallelAfterSetup(t)
	c := harness.UpRelease(t, old, 1, "--sites", "2")
	const source, mirror, create = "n1", "n2", "UNUM volume create v && UNUM site grant b --volume v --mirror"
	c.Must(mirror, "UNUM site link a "+c.Must(source, "UNUM site invite b"))
	c.Replace(source, c.Bin)
	c.Must(source, create)
	c.AwaitSuccess(mirror, "UNUM volume mirror a:v --every 1h --keep 1h")
	c.Must(source, "echo precious > /unum/v/today")
	c.Prints(mirror, "UNUM volume mirror a:v >/dev/null && ls /unum/v", "today")

	c.Must(source, "UNUM volume delete --force v && "+create+" && echo new > /unum/v/other")
	c.AwaitSuccess(mirror, "UNUM volume mirror a:v 2>&1 | grep 'would not keep'")
	c.Prints(mirror, "ls /unum/v", "today")
	c.Must(mirror, "UNUM volume promote v --force && UNUM volume mirror a:v --demote")
	c.Prints(mirror, "cd /unum/v; echo $(cat other .snapshot/demoted-*/today)", "new precious")
}
