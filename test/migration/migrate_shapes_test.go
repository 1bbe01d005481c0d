package migration

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/job/migrate/criu"
	"github.com/unum-os/unum/test/harness"
)

// untilStop is the shell's way to tell that it is ready, and to wait for the test.
const untilStop = "touch ready; until [ -e stop ]; do sleep 0.1; done"

// TestOrphansAndTerminalsMove moves jobs that have orphaned processes or pseudo-terminals of their own, by each
// method, and then restores them from a checkpoint. The nodes share /dev/pts, so at the destination the numbers
// of a job's terminals are in use. Torture tier: R and mpirun too.
func TestOrphansAndTerminalsMove(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Migration)
	t.Parallel()
	testenv.CRIU(t, criu.Find)
	c := harness.MigrationLab{Cluster: harness.Up(t, 2)}
	src, err := filepath.Abs("testdata/migrate")
	if err != nil {
		t.Fatal(err)
	}
	c.Must("n1", "cp -r "+src+" /unum/bin")
	const user = "exec 9<UNUM; setpriv --reuid 1234 --regid 1234 --clear-groups /proc/self/fd/9 run --detach --on n2 "
	for _, p := range []struct {
		name, command, want string
		slow                bool
	}{
		{"orphans", user + "/usr/bin/python3 /unum/bin/orphans.py", "changed: [] False []\ncode 7\n", false},
		{"large-orphan", "RUN /usr/bin/python3 /unum/bin/large_orphan.py", "orphan True\nprogram True\ncode 0\n", false},
		{"ptys", user + "/usr/bin/python3 /unum/bin/ptys.py 50", "terminals kept\ncode 7\n", false},
		{"two-way-pipe", user + `bash -c 'exec 3<> <(:); echo kept >&3; ` + untilStop + `; echo more >/dev/fd/3; echo last >&3; while :; do read -t 1 <&3 || { echo $?; exit; }; echo $REPLY; done'`,
			"kept\nmore\nlast\n142\ncode 0\n", false},
		{"reopened-pipes", user + `bash -c 'exec 3< <(echo kept); { ` + untilStop + `; cat /dev/fd/3 >/dev/stdout; } | cat'`, "kept\ncode 0\n", false},
		{"tmux", `RUN sh -c 'tmux -f /dev/null new -d "read word; echo got \$word > answer; tmux wait -S said; sleep 1000"; ` + untilStop +
			`; tmux send hello Enter; tmux wait said; cat answer'`, "got hello\ncode 0\n", false},
		{"Rscript", `RUN Rscript -e 'cl <- parallel::makeCluster(2); invisible(file.create("ready")); while (!file.exists("stop")) Sys.sleep(.1); ` +
			`cat(unlist(parallel::parLapply(cl, 1:3, function(x) x * x)), fill = TRUE); parallel::stopCluster(cl)'`, "1 4 9\ncode 0\n", true},
		{"mpirun", "RUN mpirun --allow-run-as-root --oversubscribe -np 2 sh -c 'touch rank$OMPI_COMM_WORLD_RANK; until [ -e rank0 -a -e rank1 ]; do sleep 0.1; done; " +
			untilStop + "; echo done'", "done\ndone\ncode 0\n", true},
	} {
		if p.slow && !testenv.Runs(testenv.Torture) {
			continue
		}
		t.Run(p.name, func(t *testing.T) {
			c := c.In(t)
			job := begin(c, p.name, p.command)
			if why := c.Must("n1", "UNUM why "+job); strings.Contains(why, "cannot move") {
				t.Fatal(why)
			}
			c.Migrate(job, "n1", "--method straight")
			c.Migrate(job, "n2", "--method precopy")
			c.Migrate(job, "n1", "--method precopy")
			c.Migrate(job, "n2", "--method lazy")
			checkpoint(c, job)
			kill(c, job)
			if got := end(c, p.name, c.Restore("--on n1 "+job)); got != p.want {
				t.Errorf("%q, want %q", got, p.want)
			}
		})
	}
	t.Run("attached", func(t *testing.T) {
		c := c.In(t)
		c.Must("n1", "mkdir -p /unum/term")
		s := c.OpenTerminal(t, "n1", "UNUM run --name shapes --on n2 ")
		s.Begin("RUN bash --norc --noprofile --noediting -i")
		s.AwaitPrompt()
		job := named(c, "shapes")
		s.Do("exec 7<>/dev/tty; tty > before; (/usr/bin/python3 /unum/bin/ptys.py 2 > said 2>&1 &)")
		c.AwaitFile("term/ready")
		c.Migrate(job, "n1")
		c.Migrate(job, "n2")
		s.Do("test -t 7 && tty > after; touch stop; until [ -s said ]; do sleep 0.1; done; touch over")
		c.AwaitFile("term/over")
		if got := c.Must("n1", "cd /unum/term; diff before after; cat said"); got != "terminals kept\n" {
			t.Error(got)
		}
	})
}
