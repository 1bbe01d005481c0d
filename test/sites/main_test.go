// Package sites tests mirrors, remote volumes and jobs at linked sites on real clusters.
package sites

import (
	"testing"

	"github.com/unum-os/unum/test/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }
