// Package storage tests blocks, disks and erasure coding on real clusters.
package storage

import (
	"testing"

	"github.com/unum-os/unum/test/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }
