// Package laptop tests client nodes and offline volumes on real clusters.
package laptop

import (
	"testing"

	"github.com/unum-os/unum/test/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }
