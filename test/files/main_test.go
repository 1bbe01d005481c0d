// Package files tests the shared file system and its volumes on real clusters.
package files

import (
	"testing"

	"github.com/unum-os/unum/test/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }
