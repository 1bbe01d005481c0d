// Package migration tests migrations, checkpoints, balancing and consolidation on real clusters.
package migration

import (
	"testing"

	"github.com/unum-os/unum/test/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }
