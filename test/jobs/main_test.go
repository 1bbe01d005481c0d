// Package jobs tests attached and detached commands on real clusters.
package jobs

import (
	"testing"

	"github.com/unum-os/unum/test/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }
