package slurm

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/job/step"
	"github.com/unum-os/unum/internal/sys/signals"
)

// TestMain lets the test program stand in for unum. Its run subcommand notes its flags and runs the command here.
func TestMain(m *testing.M) {
	time.Local = time.UTC
	switch args := append(os.Args[1:], ""); args[0] {
	case "slurm":
		self, _ := os.Executable()
		os.Setenv("UNUM_EXE", self)
		os.Exit(run(signals.Context(context.Background()), os.Args[2:], os.Stdout, os.Stderr))
	case "run":
		end := slices.Index(args, "--")
		for i, flag := range args[:end] {
			if flag == "--env" {
				name, value, _ := strings.Cut(args[i+1], "=")
				os.Setenv(name, value)
			}
		}
		for e := range strings.FieldsSeq(os.Getenv("UNUM_SESSION")) {
			name, value, _ := strings.Cut(e, "=")
			os.Setenv(name, value)
		}
		log, _ := os.OpenFile(os.Getenv("UNUM_RUNS"), os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
		fmt.Fprintln(log, strings.Join(args[1:end], " "))
		panic(syscall.Exec(args[end+1], os.Args[end+2:], os.Environ()))
	}
	for _, e := range os.Environ() {
		if name, _, _ := strings.Cut(e, "="); strings.HasPrefix(name, "SLURM") || strings.HasPrefix(name, "UNUM_N") || name == "UNUM_JOB" {
			os.Unsetenv(name)
		}
	}
	os.Exit(m.Run())
}

// testJob is the surroundings of a job with two CPUs and two GPUs on each of the nodes a and b.
type testJob struct {
	*testing.T
	id  uint64
	dir string
	env []string
}

var testJobs atomic.Uint64

func newTestJob(t *testing.T, env ...string) *testJob {
	j := &testJob{T: t, id: uint64(os.Getpid())<<8 + testJobs.Add(1), dir: t.TempDir()}
	j.env = append([]string{"SLURM_JOB_ID=" + number(j.id), "SLURM_JOB_NODELIST=a,b", "SLURM_CPUS_ON_NODE=2", "SLURM_MEM_PER_NODE=100",
		"SLURM_NTASKS=4", "UNUM_GPUS=0,1;2,3", "CUDA_VISIBLE_DEVICES=0,1", "UNUM_RUNS=" + j.dir + "/runs"}, env...)
	t.Cleanup(func() { // a real job has an IPC namespace of its own
		if id, err := unix.SysvShmGet(step.Key(j.id), 0, 0); err == nil {
			unix.SysvShmCtl(id, unix.IPC_RMID, nil)
		}
	})
	return j
}

// command returns a command line of unum slurm, followed by a shell script if there is one.
func (j *testJob) command(line, script string) *exec.Cmd {
	self, _ := os.Executable()
	cmd := exec.CommandContext(j.Context(), self, append([]string{"slurm"}, split(line)...)...)
	if script != "" {
		cmd.Args = append(cmd.Args, "sh", "-c", script)
	}
	cmd.Dir, cmd.Env = j.dir, append(os.Environ(), j.env...)
	return cmd
}

func sortedLines(text string) string {
	return strings.Join(slices.Sorted(strings.SplitSeq(strings.TrimSuffix(text, "\n"), "\n")), "; ")
}

func (j *testJob) expect(cmd *exec.Cmd, code int, want string) {
	j.Helper()
	out, _ := cmd.CombinedOutput()
	if got := sortedLines(string(out)); got != want || cmd.ProcessState.ExitCode() != code {
		j.Errorf("%q: code %d, output\n%s\nwant %d and\n%s", cmd.Args[2:], cmd.ProcessState.ExitCode(), got, code, want)
	}
}

func (j *testJob) expectFile(name, want string) {
	j.Helper()
	if data, err := os.ReadFile(filepath.Join(j.dir, name)); err != nil || sortedLines(string(data)) != want {
		j.Errorf("%s has %q, want %q (%v)", name, sortedLines(string(data)), want, err)
	}
}

// running is a command in the background.
type running struct {
	*exec.Cmd
	in  io.WriteCloser
	out *bufio.Reader
}

func (j *testJob) start(line, script string) running {
	cmd := j.command(line, script)
	in, _ := cmd.StdinPipe()
	out, _ := cmd.StdoutPipe()
	if err := cmd.Start(); err != nil {
		j.Fatal(err)
	}
	j.Cleanup(func() { cmd.Wait() })
	return running{cmd, in, bufio.NewReader(out)}
}

func (r running) line() string {
	line, _ := r.out.ReadString('\n')
	return strings.TrimSpace(line)
}

func TestTasksAndTheirVariables(t *testing.T) {
	j := newTestJob(t)
	const show = `echo $SLURMD_NODENAME $SLURM_PROCID/$SLURM_NTASKS $SLURM_NODEID.$SLURM_LOCALID step $SLURM_STEP_ID gpu $CUDA_VISIBLE_DEVICES $UNUM_EXE`
	j.expect(j.command("srun -l", show), 0, "0: a 0/4 0.0 step 0 gpu 0,1; 1: a 1/4 0.1 step 0 gpu 0,1; 2: b 2/4 1.0 step 0 gpu 2,3; 3: b 3/4 1.1 step 0 gpu 2,3")
	j.expect(j.command("srun -wb --gpus-per-task=1", show), 0, "b 0/2 0.0 step 1 gpu 2; b 1/2 0.1 step 1 gpu 3")
	j.expect(j.command("srun -n1 -x a --exact --mem 10", show), 0, "b 0/1 0.0 step 2 gpu 2,3")
	j.expect(j.command("srun -wa --ntasks-per-gpu=2 -O", show), 0, "a 0/4 0.0 step 3 gpu 0; a 1/4 0.1 step 3 gpu 0; a 2/4 0.2 step 3 gpu 1; a 3/4 0.3 step 3 gpu 1")
	env := " --env SLURMD_NODENAME=b --env CUDA_VISIBLE_DEVICES=2,3 --env UNUM_ALLOCATION=" + number(j.id)
	whole := "--on b --no-tty --limit --cpus 2 --mem 104857600" + env
	j.expectFile("runs", "--on b --no-tty --limit --cpus 1 --mem 10485760"+env+"; "+whole+"; "+whole)
}

func TestDriversSrun(t *testing.T) {
	j := newTestJob(t, "SLURM_NTASKS=1", "KEPT=1", "LOST=1")
	j.expect(j.command("srun --unbuffered --output %j_%t_log.out --error %j_%t_log.err", "echo submitit; echo oops >&2"), 0, "")
	j.expectFile(number(j.id)+"_0_log.out", "submitit")
	j.expectFile(number(j.id)+"_0_log.err", "oops")
	j.expect(j.command("srun --ntasks 1 -l", "printf parsl"), 0, "0: parsl")
	j.expect(j.command("srun -n1 --cpu-bind=q --export=KEPT,NEW=2 -D /", "echo $KEPT $LOST $NEW $(pwd)"), 0, "1 2 /")
	j.expect(j.command("srun --ntasks-per-node=1 --kill-on-bad-exit --mpi=none --nodes=1 --nodelist=b --ntasks=1", "echo $SLURMD_NODENAME"), 0, "b")
	j.expect(j.command("srun -N2 -n2 --hint=nomultithread", "echo $SLURM_NNODES"), 0, "2; 2; srun: warning: --hint has no effect: tasks are not bound")
	j.expect(j.command("srun -N1", "echo $SLURM_NNODES"), 0, "1")
	j.expect(j.command("srun -p gpu --cpu-bind=cores true", ""), 0,
		"srun: warning: --cpu-bind has no effect: tasks are not bound; srun: warning: --partition has no effect inside a job")
}

func TestStreams(t *testing.T) {
	j := newTestJob(t)
	withInput := func(line string) *exec.Cmd {
		cmd := j.command(line, "")
		cmd.Stdin = strings.NewReader("x\n")
		return cmd
	}
	j.expect(withInput("srun -n3 -l cat"), 0, "0: x; 1: x; 2: x")
	j.expect(withInput("srun -n3 -l -i 2 cat"), 0, "2: x")
	os.WriteFile(j.dir+"/all", []byte("old\n"), 0o600)
	j.expect(j.command("srun -n2 -o all -e logs/%N", "echo out $SLURM_PROCID; echo err $SLURM_PROCID >&2"), 0, "")
	j.expect(j.command("srun -n1 -i logs/b -o all --open-mode=append cat", ""), 0, "")
	j.expectFile("all", "err 1; out 0; out 1")
}

func TestFailures(t *testing.T) {
	j := newTestJob(t)
	j.expect(j.command("srun -n3", "exit $((SLURM_PROCID * 5 % 7))"), 5,
		"srun: error: a: task 1: Exited with exit code 5; srun: error: b: task 2: Exited with exit code 3")
	j.expect(j.command("srun -n2 -K", "[ $SLURM_PROCID = 1 ] && exit 4; sleep 600"), 4, "srun: error: b: task 1: Exited with exit code 4")
	j.expect(j.command("srun -n2 -N1 --wait=1", "[ $SLURM_PROCID = 1 ] || sleep 600"), 137, "srun: error: the first task ended 1s ago, so the others are killed")
	j.env = append(j.env, "SLURM_KILL_BAD_EXIT=1")
	j.expect(j.command("srun -n2", "[ $SLURM_PROCID = 0 ] && exit 4; sleep 600"), 4, "srun: error: a: task 0: Exited with exit code 4")
	j.expect(j.command("srun -n1", "kill -9 $$"), 137, "srun: error: a: task 0: killed")
	j.expect(j.command("srun -n1 ./missing", ""), 2, `srun: error: a: task 0: exec: "./missing": stat ./missing: no such file or directory`)
	j.expect(j.command("srun -n1 -t 0:02", "trap 'echo saved; exit 0' TERM; sleep 600 & wait; :"), 143, "saved; srun: error: the step has reached its time limit of 2s")
	j.expect(j.command("srun -n1 -l -o /dev/full echo", ""), 125, "srun: error: a: task 0: write /dev/full: no space left on device")
}

func TestSrunRefuses(t *testing.T) {
	for line, want := range map[string]string{
		"srun -W soon x": "want a number of seconds", "srun --mpi=cray x": "want none, pmi2 or pmix", "salloc --array=1": `"--array"`, "srun --multi-prog f": "no such file",
		"srun -m plane=2 x": "want block", "srun -l": "no command", "srun --jobid 5 x": "only a job's own", "rsh a": "want a host and a command",
		"srun \u2013n 4 hostname": "typographic dash", "scancel \u2014me": "typographic dash",
	} {
		var said strings.Builder
		if code := run(t.Context(), split(line), io.Discard, &said); code != 1 || !strings.Contains(said.String(), want) {
			t.Errorf("%s: code %d, %q", line, code, &said)
		}
	}
}

func TestHostFileWithByteOrderMark(t *testing.T) {
	for _, content := range []string{"\ufeffa\r\nb\r\n", "\xff\xfea\x00\r\x00\n\x00b\x00"} {
		path := filepath.Join(t.TempDir(), "hosts")
		if err := os.WriteFile(path, []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
		if hosts, err := parseHostsOrFile(path); err != nil || !slices.Equal(hosts, []string{"a", "b"}) {
			t.Errorf("%q: %q, %v", content, hosts, err)
		}
	}
}

func TestStepsWaitForSlots(t *testing.T) {
	j := newTestJob(t)
	const line, script = "srun -n1 -N1 --exclusive --gres=gpu:1", "echo $SLURMD_NODENAME $CUDA_VISIBLE_DEVICES; [ -e freed ] && echo late; read x"
	var steps []running
	for _, want := range []string{"a 0", "b 2", "a 1", "b 3"} {
		if steps = append(steps, j.start(line, script)); steps[len(steps)-1].line() != want {
			t.Fatalf("step %d is not on %s", len(steps), want)
		}
	}
	fifth := j.start(line, script)
	j.expect(j.command("srun -n1 --overlap echo beside", ""), 0, "beside")
	os.WriteFile(j.dir+"/freed", nil, 0o600)
	steps[2].Process.Kill() // it cannot release its slots, and remains a zombie
	if got := fifth.line() + " " + fifth.line(); got != "a 1 late" {
		t.Errorf("the fifth step says %q", got)
	}
	for _, s := range append(steps, fifth) {
		s.in.Close()
	}
}

func TestSrunForwardsSignals(t *testing.T) {
	r := newTestJob(t).start("srun -n1", `trap 'echo usr1' USR1; trap 'echo term; exit 9' TERM; echo up; while :; do read x; done`)
	got := r.line()
	for _, s := range []syscall.Signal{syscall.SIGUSR1, syscall.SIGTERM} {
		r.Process.Signal(s)
		got += " " + r.line()
	}
	if r.Wait(); got != "up usr1 term" || r.ProcessState.ExitCode() != 9 {
		t.Errorf("the task saw %q, and srun ended with %v", got, r.ProcessState)
	}
}

func TestRsh(t *testing.T) {
	j := newTestJob(t, "SLURM_JOB_NODELIST=a.lab,b.lab")
	j.expect(j.command("rsh -x b echo $CUDA_VISIBLE_DEVICES; exit 3", ""), 3, "2,3")
	j.expect(j.command("rsh a echo $CUDA_VISIBLE_DEVICES", ""), 0, "0,1")
	j.expect(j.command("rsh c true", ""), 1, fmt.Sprintf("rsh: error: node c is not among those of job %d: a.lab,b.lab", j.id))
	j.env = append(j.env, "SLURM_JOB_ID=")
	j.expect(j.command("rsh c true", ""), 0, "")
	j.expectFile("runs", "--on b.lab --no-tty --limit --cpus 2 --mem 104857600 --env SLURMD_NODENAME=b.lab --env CUDA_VISIBLE_DEVICES=2,3 --env UNUM_ALLOCATION="+number(j.id)+"; --on c --no-tty")
}

func TestInteractiveJobs(t *testing.T) {
	d := serve(t, &api.QueueEntry{Job: 7, Submission: 7, State: api.QueueEntry_RUNNING, Starts: 1, Nodes: []string{"a", "b"}})
	// The stand-in for unum run takes the job's variables from UNUM_SESSION.
	j := newTestJob(t)
	outside := &testJob{T: t, dir: "/", env: []string{"SBATCH_ARRAY_INX=1-5", "UNUM_RUNS=" + j.dir + "/runs",
		"UNUM_SESSION=SLURM_JOB_ID=" + number(j.id) + " SLURM_JOB_NODELIST=a SLURM_CPUS_ON_NODE=2 SLURM_NTASKS=2"}}
	submitted := func() (req *api.SubmitRequest) {
		d.locked(func() { req = d.submitted })
		return req
	}
	const odd = "it's\r\xff $HOME"
	cmd := outside.command("srun -N1 -n2 -t 5 -l printf %s", "")
	cmd.Args = append(cmd.Args, odd)
	outside.expect(cmd, 0, "0: "+odd+"; 1: "+odd)
	if req := submitted(); req.GetName() != "printf" || req.Each.MilliCpus != 2000 || req.Time.AsDuration() != 5*time.Minute || !req.Interactive || len(req.Array)+len(req.Stdout) > 0 {
		t.Errorf("srun has submitted %v", req)
	}
	shell, _ := exec.LookPath("pwd")
	outside.env = append(outside.env, "SHELL="+shell)
	outside.expect(outside.command("salloc -N1", ""), 0, "/; salloc: Granted job allocation 7")
	if req := submitted(); req.GetName() != "interactive" || !req.Interactive {
		t.Errorf("salloc has submitted %v", req)
	}
	j.expectFile("runs", "--on a --env UNUM_ALLOCATION=7; --on a --no-tty --env UNUM_ALLOCATION=7")
}

func TestInputVariables(t *testing.T) {
	d := serve(t, &api.QueueEntry{Job: 7, Submission: 7, State: api.QueueEntry_RUNNING, Starts: 1, Nodes: []string{"a"}})
	j := newTestJob(t)
	outside := &testJob{T: t, dir: "/", env: []string{"UNUM_RUNS=" + j.dir + "/runs", "SALLOC_PARTITION=long", "SALLOC_TIMELIMIT=50", "SALLOC_BELL=1",
		"SLURM_PARTITION=short", "SLURM_TIMELIMIT=5", "SLURM_LABELIO=1", "SLURM_EXCLUSIVE=0",
		"UNUM_SESSION=SLURM_JOB_ID=" + number(j.id) + " SLURM_JOB_NODELIST=a SLURM_CPUS_ON_NODE=2"}}
	for _, c := range []struct{ line, said, submitted string }{
		{"salloc", "5; salloc: Granted job allocation 7; salloc: warning: SALLOC_BELL has no effect", "long 50m0s false"},
		{"salloc -Q -p other", "5", "other 50m0s false"},
		{"srun", "0: none", "short 5m0s false"},
		{"srun -t 9", "0: none", "short 9m0s false"},
	} {
		outside.expect(outside.command(c.line+" /bin/sh -c 'echo ${SLURM_TIMELIMIT-none}'", ""), 0, c.said)
		d.locked(func() {
			if got := fmt.Sprint(d.submitted.Tags["partition"], " ", d.submitted.Time.AsDuration(), " ", d.submitted.Exclusive); got != c.submitted {
				t.Errorf("%s has submitted %s", c.line, got)
			}
		})
	}
	j = newTestJob(t, "SLURM_PARTITION=short", "SLURM_LABELIO=1")
	j.expect(j.command("srun -n1", "echo in a job"), 0, "0: in a job")
	j.env = append(j.env, "SLURM_MPI_TYPE=cray")
	j.expect(j.command("srun", "true"), 1, `srun: error: SLURM_MPI_TYPE: "cray" is not supported: want none, pmi2 or pmix`)
}

func TestSrunAdvisesPMIx(t *testing.T) {
	j := newTestJob(t)
	const said = "but OMPI was not built with SLURM's PMI support"
	j.expect(j.command("srun -n2", `[ $SLURM_PROCID = 1 ] || { echo "`+said+`" >&2; exit 1; }`), 1,
		said+"; srun: error: a: task 0: Exited with exit code 1; srun: error: the tasks use Open MPI, which needs no rebuild here; try: srun --mpi=pmix")
}

func TestImmediate(t *testing.T) {
	d := serve(t, &api.QueueEntry{Job: 7, Submission: 7, State: api.QueueEntry_PENDING})
	outside := &testJob{T: t, dir: "/"}
	outside.expect(outside.command("salloc -Q -I true", ""), 1, "salloc: error: unable to allocate resources: job 7 did not start within 2s")
	if got := d.take(); !slices.Equal(got, []string{"CANCEL 7 []"}) {
		t.Errorf("it asked for %q", got)
	}
}

func TestInterruptedSrunCancels(t *testing.T) {
	d := serve(t, &api.QueueEntry{Job: 7, Submission: 7, State: api.QueueEntry_PENDING})
	cmd := (&testJob{T: t, dir: "/"}).command("srun true", "")
	said, _ := cmd.StderrPipe()
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	first, _ := bufio.NewReader(said).ReadString('\n')
	cmd.Process.Signal(syscall.SIGTERM)
	cmd.Wait()
	if got := d.take(); !strings.Contains(first, "job 7 queued") || !slices.Equal(got, []string{"CANCEL 7 []"}) || cmd.ProcessState.ExitCode() != 143 {
		t.Errorf("it said %q, asked for %q and ended with %v", first, got, cmd.ProcessState)
	}
}
