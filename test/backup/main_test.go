// Package backup tests snapshots and backups on real clusters.
package backup

import (
	"testing"

	"github.com/unum-os/unum/test/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }
