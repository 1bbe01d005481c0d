// Package images tests root file systems, OCI images and WebAssembly on real clusters.
package images

import (
	"testing"

	"github.com/unum-os/unum/test/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }
