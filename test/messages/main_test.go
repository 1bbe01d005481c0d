// Package messages tests groups and ports on real clusters.
package messages

import (
	"testing"

	"github.com/unum-os/unum/test/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }
