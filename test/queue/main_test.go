// Package queue tests the batch queue and the Slurm commands on real clusters.
package queue

import (
	"testing"

	"github.com/unum-os/unum/test/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }
