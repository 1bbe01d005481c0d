// Package cluster tests membership, users, the command line and the handling of bad input on real clusters.
package cluster

import (
	"testing"

	"github.com/unum-os/unum/test/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }
