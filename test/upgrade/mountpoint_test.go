package upgrade

import (
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

// TestBackOntoProtectedMountPoint has the latest release mount where a stopped daemon of this version has protected
// the mount point: an empty directory is then immutable, and any other is covered by a placeholder.
func TestBackOntoProtectedMountPoint(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Upgrade)
	now, old := harness.BuiltBinary(t), release(t, latestRelease)
	testenv.ParallelAfterSetup(t)
	c := harness.UpBinary(t, old, nil, 1)
	c.Must("n1", "echo kept > /unum/f; mkdir -p /run/empty /run/used/sub")
	for _, dir := range []string{"/run/empty", "/run/used"} {
		up := " up -d --config '' --share 0.34 --wait 2m --mount " + dir
		c.Must("n1", "cd /; UNUM down && "+now+up+" && "+now+" down && ! touch "+dir+"/stray")
		c.Must("n1", "cd /; UNUM"+up)
		c.Prints("n1", "cat "+dir+"/f", "kept")
	}
}
