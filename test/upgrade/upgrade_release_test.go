package upgrade

import "github.com/unum-os/unum/test/harness"

// The commits of the releases.
const (
	firstRelease  = "091ccdd"
	secondRelease = "0502f17"
	thirdRelease  = "74940c2"
)

var latestRelease = harness.LatestRelease

// release returns the binary of one of these commits.
var release = harness.Release
