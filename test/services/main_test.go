// Package services tests services, schedules and secrets on real clusters.
package services

import (
	"testing"

	"github.com/unum-os/unum/test/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }
