package batch

import (
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/job/jobapi"
)

func TestMain(m *testing.M) {
	if os.Args[0] == Name {
		os.Exit(Launch())
	}
	os.Exit(m.Run())
}

func TestExpand(t *testing.T) {
	task := Names{Job: 43, Array: 40, Index: 7, Name: "a%jb", User: "ann", Host: "oak.example.org"}
	step := Names{Job: 43, Node: 1, Rank: 12, Step: "3"}
	for _, c := range []struct {
		pattern string
		names   Names
		want    string
	}{
		{"%x-%A_%a.%j.%u@%N", task, "a%jb-40_7.43.ann@oak"},
		{"%4a %1j %04A %3x", task, "0007 43 0040 a%jb"},
		{"%J %s %t %n", task, "43 batch 0 0"},
		{"%J %2s %3t %n %A %a", step, "43.3 03 012 1 43 4294967294"},
		{"100%% %%j %q %5 %", task, "100% %j %q %5 %"},
		{"%99999999999999999999999j", task, "0000000043"},
	} {
		if got := Expand(c.pattern, c.names); got != c.want {
			t.Errorf("%q: got %q, want %q", c.pattern, got, c.want)
		}
	}
}

func FuzzExpand(f *testing.F) {
	f.Add("out/%x-%4a.%%j%")
	f.Fuzz(func(t *testing.T, text string) {
		if got := Expand(text, Names{}); len(got) > 5*len(text) {
			t.Errorf("%q grows to %q", text, got)
		}
		if got := Expand(strings.ReplaceAll(text, "%", "%%"), Names{}); got != text {
			t.Errorf("%q, quoted, becomes %q", text, got)
		}
	})
}

func environment(t *Task, submitted ...string) []string {
	return convert[string](t.Environment(convert[[]byte](submitted)))
}

func TestUserName(t *testing.T) {
	for given, want := range map[string]string{"0": "root", "ann": "ann", "3999999999": "3999999999"} {
		task := &Task{User: given, Hosts: []string{"oak"}, Output: [2]string{"%u"}, Slurm: true}
		if env, path := environment(task), task.Files().Paths[1]; path != want || !slices.Contains(env, "SLURM_JOB_USER="+want) {
			t.Errorf("user %s: the output is %q and the environment %q", given, path, env)
		}
	}
}

func TestEnvironment(t *testing.T) {
	gang := &Task{Job: 43, Array: Array{ID: 40, Index: 5, Min: 1, Max: 9, Step: 2, Count: 5}, User: "ann", Hosts: []string{"oak", "elm"}, CPUs: 4,
		Memory: 2 << 30, GPUs: [][]uint32{{0, 1}, {2, 3}}, Starts: 3, Began: time.Unix(1000, 0), Limit: time.Minute, Slurm: true, PBS: true}
	env := environment(gang, "SLURM_JOB_NAME=mine", "CUDA_VISIBLE_DEVICES=7")
	for want := range strings.FieldsSeq(`SLURM_JOB_NAME=mine UNUM_TASK=5 UNUM_ARRAY=40 UNUM_NODES=oak,elm UNUM_CPUS=4 UNUM_STARTS=3 UNUM_GPUS=0,1;2,3
		CUDA_VISIBLE_DEVICES=0,1 SLURM_JOB_ID=43 SLURM_ARRAY_JOB_ID=40 SLURM_ARRAY_TASK_STEP=2 SLURM_ARRAY_TASK_COUNT=5 SLURM_JOB_CPUS_PER_NODE=4(x2)
		SLURM_MEM_PER_NODE=2048 SLURM_RESTART_COUNT=2 SLURM_JOB_GPUS=0,1 SLURMD_NODENAME=oak SLURM_NNODES=2 PBS_ARRAY_INDEX=5
		SLURM_JOB_START_TIME=1000 SLURM_JOB_END_TIME=1060`) {
		if !slices.Contains(env, want) {
			t.Errorf("%s is missing from %q", want, env)
		}
	}
	// The gang submits a plain job, which inherits nothing that describes the gang.
	plain := &Task{Job: 50, Hosts: []string{"elm"}, CPUs: 1, HasGPUs: true, Starts: 1}
	want := strings.Fields("SLURM_JOB_NAME=mine TMPDIR=/tmp UNUM_NODES=elm UNUM_CPUS=1 UNUM_STARTS=1 CUDA_VISIBLE_DEVICES=")
	if got := environment(plain, env...); !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestTruncation(t *testing.T) {
	array := Array{ID: 40, Count: 2}
	for _, c := range []struct {
		task Task
		want bool
	}{
		{Task{Output: [2]string{"out"}, Starts: 1}, true},
		{Task{Output: [2]string{"out"}, Starts: 2}, false},
		{Task{Output: [2]string{"out"}, Starts: 1, Append: true}, false},
		{Task{Output: [2]string{"out-%A"}, Starts: 1, Array: array}, false},
		{Task{Output: [2]string{"out-%a"}, Starts: 1, Array: array}, true},
		{Task{Output: [2]string{"out-%j"}, Starts: 1, Array: array}, true},
	} {
		c.task.Hosts, c.task.Input = []string{"oak"}, "in"
		if got := c.task.Files().Truncate; got != [3]bool{1: c.want} {
			t.Errorf("%+v: %v", c.task, got)
		}
	}
	p := jobapi.Program{Argv: [][]byte{[]byte("true")}}
	if (&Task{Hosts: []string{"oak"}, Starts: 1}).Files().Wrap(&p); len(p.Argv) != 1 {
		t.Errorf("a job without files starts %q", p.Argv)
	}
}

// launched runs a program through the launcher in dir, and returns the exit code and the job's log.
func launched(t *testing.T, dir string, f Files, path string, argv ...string) (int, string) {
	t.Helper()
	p := jobapi.Program{Path: []byte(path), Argv: convert[[]byte](argv)}
	f.Wrap(&p)
	c := &exec.Cmd{Path: string(p.Path), Args: convert[string](p.Argv), Dir: dir, Env: []string{"PATH=/bin:/usr/bin", "UNUM_NODES=oak,elm", "UNUM_PBS_SLOTS=2"}}
	log, err := c.CombinedOutput()
	if c.ProcessState == nil {
		t.Fatal(err)
	}
	return c.ProcessState.ExitCode(), string(log)
}

func TestLauncher(t *testing.T) {
	dir := t.TempDir()
	for name, text := range map[string]string{"in": "input\n", "old": "old\n", "stored": `cat; echo "$1" >&2; exit 3`, "foreign": "#!/no/such/shell\n"} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o755); err != nil {
			t.Fatal(err)
		}
	}
	holds := func(name, want string) {
		t.Helper()
		if got, err := os.ReadFile(filepath.Join(dir, name)); string(got) != want {
			t.Errorf("%s: got %q, %v; want %q", name, got, err, want)
		}
	}
	if code, log := launched(t, dir, Files{Paths: [3]string{"in", "new/dir/out"}}, "./stored", "job.sh", "a b"); code != 3 || log != "" {
		t.Errorf("a script without #!: %d, %q", code, log)
	}
	holds("new/dir/out", "input\na b\n")
	launched(t, dir, Files{Paths: [3]string{"in", "new/dir/out", "old"}, Truncate: [3]bool{1: true}}, "./stored", "job.sh", "again")
	holds("new/dir/out", "input\n")
	holds("old", "old\nagain\n")
	if _, log := launched(t, dir, Files{NodeFile: true}, "", "sh", "-c", `cat "$PBS_NODEFILE"; echo "-$UNUM_PBS_SLOTS"`); log != "oak\noak\nelm\nelm\n-\n" {
		t.Errorf("the node file: %q", log)
	}

	for _, c := range []struct {
		output, program, want string
		lacks                 bool
	}{
		{"old", "nosuch", "nosuch: command not found", true},
		{"out", "./foreign", "./foreign: its interpreter was not found", true},
		{"old/out", "true", "cannot open old/out for the job's output: not a directory", false},
	} {
		code, log := launched(t, dir, Files{Paths: [3]string{1: c.output}, Truncate: [3]bool{1: true}}, "", c.program)
		if text, lacks := Failure(code, []byte(log)); text != c.want || lacks != c.lacks {
			t.Errorf("%s: code %d, log %q", c.program, code, log)
		}
	}
	holds("old", "old\nagain\n")
	if text, lacks := Failure(jobapi.CodeNotFound, []byte("sh: x: not found\n")); text != "" || lacks {
		t.Errorf("the program's own failure counts as the launcher's: %q", text)
	}
}
