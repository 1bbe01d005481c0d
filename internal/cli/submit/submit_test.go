package submit

import (
	"bytes"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/control/api"
)

func TestStandardOutput(t *testing.T) {
	f := newFake(t)
	f.stdin = "#!/bin/sh\n#SBATCH -J remarkable\n"
	for line, want := range map[string]string{
		"sbatch":                                "Submitted batch job 42\n",
		"sbatch --parsable":                     "42\n",
		"sbatch --test-only --wait":             "",
		"submit --name remarkable true":         "42\n",
		"submit --name remarkable --json true":  `{"job":42,"remarks":["from the \u001bdaemon"]}` + "\n",
		"submit --name remarkable --dry-run ls": "name:        remarkable\ncommand:     [\"ls\"]\ndirectory:   DIR\noutput:      unum logs ID\nneeds:       1 CPU\n",
	} {
		r := f.expect(line, 0, ": from the ?daemon\n")
		if testOnly := strings.Contains(line, "-only") || strings.Contains(line, "dry"); r.stdout != want || r.req.GetTestOnly() != testOnly {
			t.Errorf("%s: printed %q, want %q; test only: %v", line, r.stdout, want, r.req.GetTestOnly())
		}
	}
	if r := f.run("sbatch", "-Q"); r.stdout+r.stderr != "" || r.req == nil {
		t.Errorf("--quiet: %+v", r)
	}
}

func TestRetry(t *testing.T) {
	f := newFake(t)
	timeout, full := errs.E(errs.Timeout, "", "", "no answer"), errs.E(errs.Busy, "", "", "the queue is full").WithRemedy("wait")
	f.failures = []error{timeout, errs.E(errs.NoQuorum, "", "", "no leader")}
	r := f.expect("submit true", 0)
	if a := r.attempts; len(a) != 3 || len(a[0].Token) != tokenSize || !proto.Equal(a[0], a[1]) || !proto.Equal(a[0], a[2]) || r.stdout != "42\n" {
		t.Fatalf("attempts %v, output %q", a, r.stdout)
	}
	if next := f.expect("submit true", 0); bytes.Equal(next.req.Token, r.req.Token) {
		t.Error("two submissions have the same token")
	}

	f.failures = []error{errs.Interrupted.Err()}
	f.expect("submit true", 0)
	f.failures = []error{full}
	f.expect("sbatch --wrap true", 1, "sbatch: error: the queue is full\ntry: wait\n", "!unknown")
	f.failures = []error{timeout, full}
	f.expect("submit true", 125, "unknown whether the job was submitted")
	f.failures, f.patience = []error{timeout}, 0
	f.expect("submit true", 125, "unknown whether the job was submitted", "unum queue")

	f.socket += ".none"
	f.refuses("submit true", "!unknown")
}

func TestRequestTooLarge(t *testing.T) {
	f := newFake(t)
	t.Setenv("LARGE", strings.Repeat("x", api.MaxRequest))
	f.refuses("submit true", "the limit is")
}

func TestWait(t *testing.T) {
	f := newFake(t)
	f.ends = []any{errs.E(errs.Unavailable, "", "", "restarting"), &api.Job{State: api.Job_EXITED, Code: 7}}
	f.expect("sbatch -W --wrap true", 7)
	f.ends = []any{&api.Job{State: api.Job_EXITED, Signal: 9}}
	f.expect("submit --wait true", 137)
	f.ends = []any{&api.Job{State: api.Job_KILLED, Text: "out of memory"}}
	f.expect("submit --wait true", 125, "job 42: out of memory")
	f.ends = []any{errs.E(errs.NotFound, "", "", "gone")}
	f.expect("submit --wait true", 125, "job 42 was submitted", "try: unum wait 42")
}

func TestEnvironment(t *testing.T) {
	f := newFake(t)
	for _, e := range []string{"SLURM_NTASKS=9", "SLURM_ARRAY_TASK_ID=9", "PBS_JOBID=9", "SLURM_MINE=1", "FOO=x", "BAR=y", "PRTE_MCA_plm=own"} {
		name, value, _ := strings.Cut(e, "=")
		t.Setenv(name, value)
	}
	r := f.expect("sbatch --wrap true", 0, "!=9\n", "!UNUM_EXE", "SLURM_MINE=1", "FOO=x", "SLURM_SUBMIT_DIR=DIR\n", "SLURM_CLUSTER_NAME=unum",
		"OMPI_MCA_plm_rsh_agent=/opt/unum slurm rsh\n", "PRTE_MCA_plm=own", "HYDRA_LAUNCHER=rsh")
	if len(r.req.GetRlimits()) == 0 || !r.req.SlurmVariables {
		t.Errorf("request %v", r.req)
	}
	f.expect("sbatch --wrap true --export=NONE", 0, "!FOO", "PATH=", "SLURM_JOB_NAME=wrap")
	f.expect("sbatch --wrap true --export=FOO,NEW=1,UNSET", 0, "FOO=x", "NEW=1", "!BAR", "UNSET is not set")
	f.expect(`sbatch --wrap true "--export=ALL,FOO='a,b'"`, 0, "FOO=a,b\n", "BAR=y")

	if err := os.Symlink("/bin/sh", "unum-rsh"); err != nil {
		t.Fatal(err)
	}
	t.Setenv("PATH", f.dir)
	f.expect("sbatch --wrap true", 0, "HYDRA_LAUNCHER_EXEC=DIR/unum-rsh\n")
}

func TestLocalDirectory(t *testing.T) {
	f := newFake(t)
	f.local = true
	if r := f.expect("sbatch --wrap true", 0, "on: n2\n", "DIR exists only on this machine"); strings.Count(r.stderr, "\n") != 1 {
		t.Errorf("remarks %q", r.stderr)
	}
	f.refuses("submit --nodes 2 true", "needs 2 nodes", "try: submit it from a directory in /unum")
	f.expect("submit --nodes 2 --root here true", 0, "!on: n2", "!root:", "!unum: ")
	f.expect("submit --on a1 --out logs/x true", 0, "on: a1\n", "is not shared", "!created")
	f.expect("sbatch --wrap true -D / -o /dev/null", 0, "!on: n2", "PWD=/\n", "SLURM_SUBMIT_DIR=DIR")
	f.local = false
	f.expect("submit --root home true", 0, "on: n2\n", "!root:")

	if onSharedFileSystem("/proc") || !onSharedFileSystem("/unum") {
		t.Error("/proc must be local, and /unum shared")
	}
}

func TestOutputDirectory(t *testing.T) {
	f := newFake(t)
	exists := func(dir string) bool {
		_, err := os.Stat(filepath.Join(f.dir, dir))
		return err == nil
	}
	f.expect("submit --dry-run --out a/b/%j.log true", 0, "DIR/a/b would be created")
	f.refuses("submit --out a/b/%j.log --time 1 true")
	if exists("a") {
		t.Error("a directory was created for a job that was not submitted")
	}
	f.expect("submit --name fit --out a/%x/run%j/out --err b/err true", 0, "created the output directory DIR/a/fit\n", "directory DIR/b\n")
	if !exists("a/fit") || !exists("b") || exists("a/fit/run") {
		t.Error("wrong directories were created")
	}
	f.expect("submit --array 1-2 --out a/log true", 0, "all tasks of the array append to a/log", "!created")
	f.refuses("submit --out a true", "is a directory")
	f.refuses("submit --out ~/%j true", "unexpanded")
	f.write("file", "")
	f.refuses("submit --out file/%j true", "DIR/file: not a directory")
	f.refuses("submit --out file/sub/%j true", "not a directory")
	f.refuses("submit --out /proc/none/%j true", "output directory /proc/none")
}
