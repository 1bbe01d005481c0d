// Package linear tests the linearizability of files and of the cluster state on real clusters.
package linear

import (
	"testing"

	"github.com/unum-os/unum/test/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }
