package files

import (
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

// TestSuites runs other people's programs and suites on the tree of one cluster,
// one after the other. Each looks for its own faults: lost updates, wrong bytes,
// damaged databases. The torture tier makes them long.
func TestSuites(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Files)
	t.Parallel()
	size := "2G"
	if testenv.Runs(testenv.Torture) { // space is not collected yet
		size = "20G"
	}
	c := harness.Up(t, 3, "--disk-size", size)
	for _, s := range []struct {
		name string
		run  func(t *testing.T, c *harness.Cluster)
	}{
		{"Files", suiteFiles},
		{"Sqlite", suiteSqlite},
		{"Git", suiteGit},
		{"PingPong", suitePingPong},
		{"Fio", suiteFio},
		{"Stress", suiteStress},
		{"Postgres", suitePostgres},
	} {
		t.Run(s.name, func(t *testing.T) {
			on := *c
			on.T = t
			s.run(t, &on)
		})
	}
}
