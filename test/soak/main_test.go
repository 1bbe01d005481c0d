// Package soak tests hours of mixed work and faults on real clusters.
package soak

import (
	"testing"

	"github.com/unum-os/unum/test/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }
