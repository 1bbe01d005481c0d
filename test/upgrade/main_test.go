// Package upgrade tests upgrades from earlier releases on real clusters.
package upgrade

import (
	"testing"

	"github.com/unum-os/unum/test/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }
