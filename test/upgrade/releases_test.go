package upgrade

import "github.com/unum-os/unum/test/harness"

var latestRelease = harness.LatestRelease

// release returns the binary of a release's commit.
var release = harness.Release
