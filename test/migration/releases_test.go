package migration

import (
	"path/filepath"
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/job/migrate/criu"
	"github.com/unum-os/unum/test/harness"
)

// TestMovesBesideLatestRelease moves a large job between that release on n2 and this one on n1, by each method.
func TestMovesBesideLatestRelease(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Migration)
	testenv.CRIU(t, criu.Find)
	old := harness.Release(t, harness.LatestRelease)
	testenv.ParallelAfterSetup(t)
	c := harness.MigrationLab{Cluster: harness.UpRelease(t, old, 2)}
	c.Replace("n1", c.Bin)
	src, err := filepath.Abs("testdata/migrate/counter.c")
	if err != nil {
		t.Fatal(err)
	}
	c.Must("n1", "gcc -O1 -o /unum/counter "+src)
	job := begin(c, "mixed", "RUN flock lock /unum/counter ready 48")
	for _, move := range []struct{ to, method string }{
		{"n1", "precopy"}, {"n2", "precopy"}, {"n1", "lazy"}, {"n2", "lazy"}, {"n1", "straight"}, {"n2", "straight"},
	} {
		if m := c.Migrate(job, move.to, "--method", move.method); m.Method != move.method {
			t.Errorf("%+v: %+v", move, m)
		}
	}
	counted(c, "mixed", job)
}
