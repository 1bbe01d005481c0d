package migration

import (
	"path/filepath"
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/job/migrate/criu"
	"github.com/unum-os/unum/test/harness"
)

// TestJobsOnTwoNodes migrates SQLite with its locks and its shared mapping by both safe methods, and keeps a container through a restart of the daemon.
func TestJobsOnTwoNodes(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Migration)
	t.Parallel()
	testenv.CRIU(t, criu.Find)
	testenv.Program(t, "runc")
	testenv.Program(t, "sqlite3")
	rows, err := filepath.Abs("testdata/migrate/rows.sh")
	if err != nil {
		t.Fatal(err)
	}
	c := harness.UpWithImages(t)
	t.Run("migration", func(t *testing.T) {
		c := harness.MigrationLab{Cluster: c.In(t)}
		c.Must("n1", "cp "+rows+" /unum")
		job := begin(c, "sqlite", "RUN bash /unum/rows.sh")
		c.Migrate(job, "n1")
		if m := c.Migrate(job, "n2", "--method precopy"); m.Method != "precopy" {
			t.Errorf("%+v", m)
		}
		if got, want := end(c, "sqlite", job), "wal\n1\nok\ncode 7\n"; got != want {
			t.Errorf("%q, want %q", got, want)
		}
	})
	c.RunParts([]harness.ImagePart{{Name: "container", Run: func(c harness.ImageLab) {
		c.Must("n1", harness.HideRunc) // so that the replica runs on n2
		c.Says("$zora service create box --image $app --confine --mount box:/data -- 'exec sleep 9999' > /dev/null", "")
		c.AwaitBox("n2", "healthy")
		c.Says(harness.InBox+"-u root sh -c 'hostname; ls /unum 2> /dev/null || echo confined; echo before > /data/log; touch /kept'", "box\nconfined\n")
		c.Lab("restart", "n2")
		c.AwaitBox("n2", "healthy")
		c.Says(harness.InBox+"-u root sh -c 'rm /kept && echo after >> /data/log'; cat /unum/.volumes/4711/box/log", "before\nafter\n")
	}}})
}
