package main

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/lab"
	"github.com/unum-os/unum/internal/lab/schedsim"
	"github.com/unum-os/unum/internal/sched/policy"
	"github.com/unum-os/unum/internal/sys/cgroup"
)

// period is that of the CPU quotas, in microseconds. It is short, so that a throttled daemon still answers in time.
const period = 20_000

// headroom is the bytes that a job asks for besides its data.
const headroom = 64 << 20

// cluster is a lab whose nodes have the CPU quotas of speeds, and report them as their CPUs.
type cluster struct {
	lab        *lab.Lab
	name, unum string
	slurm      sync.Once
}

func openCluster(unum, name string) *cluster {
	c := &cluster{name: name, unum: unum}
	c.lab = must(lab.Open(name, lab.Hooks{Program: unum,
		Daemon: func(n lab.Node) []string {
			share := fmt.Sprint(speeds[n.Index-1] / float64(runtime.NumCPU()))
			return []string{unum, "up", "--config", "", "--dir", n.DataDir, "--mount", n.Mount, "--share", share}
		},
		Healthy: func(ctx context.Context, _ *lab.Lab, n lab.Node) error {
			_, err := c.run(ctx, n.Name, "status", "--healthy")
			return err
		}}))
	for i, speed := range speeds {
		node := fmt.Sprint("n", i+1)
		must(0, c.lab.Restart(context.Background(), io.Discard, node))
		must(0, limitCPU(filepath.Join("unum-lab", name, node), speed))
	}
	return c
}

// limitCPU sets the quota of a control group, in either version.
func limitCPU(group string, cpus float64) error {
	quota := fmt.Sprint(int(cpus * period))
	for _, h := range must(cgroup.Hierarchies()) {
		if dir := cgroup.Dir(filepath.Join(h.Mount, group)); h.Has("cpu") && !h.Unified {
			must(0, dir.Write("cpu.cfs_period_us", fmt.Sprint(period)))
			return dir.Write("cpu.cfs_quota_us", quota)
		}
	}
	return cgroup.Dir(filepath.Join(cgroup.Mount(), group)).Write("cpu.max", fmt.Sprint(quota, " ", period))
}

// asNobody prefixes jobs. A job of root's would take along whatever anybody has written to this machine's /tmp.
var asNobody = []string{"setpriv", "--reuid", "65534", "--regid", "65534", "--clear-groups"}

// run runs unum on a node and returns its output.
func (c *cluster) run(ctx context.Context, node string, args ...string) (string, error) {
	argv := append([]string{c.unum}, args...)
	if args[0] == "run" {
		argv = slices.Concat(asNobody, argv)
	}
	return c.exec(ctx, node, argv)
}

func (c *cluster) exec(ctx context.Context, node string, argv []string) (string, error) {
	var out, errOut strings.Builder
	code, err := c.lab.Exec(ctx, node, lab.ExecOptions{Argv: argv, Dir: "/", Stdout: &out, Stderr: &errOut})
	if err == nil && code != 0 {
		err = fmt.Errorf("%s: exit code %d: %s", strings.Join(argv, " "), code, &errOut)
	}
	return out.String(), err
}

// do runs unum on the home of all jobs.
func (c *cluster) do(args ...string) string { return must(c.run(context.Background(), "n1", args...)) }

// slurmNodes gives each node one job at a time, and makes Slurm prefer the faster ones.
const slurmNodes = `NodeName=n1 CPUs=1 RealMemory=4000 Weight=1
NodeName=n2 CPUs=1 RealMemory=4000 Weight=2
NodeName=n3 CPUs=1 RealMemory=4000 Weight=3
PartitionName=main Nodes=n[1-3] Default=YES State=UP
`

// prepare sets up a way of scheduling, and returns the command that runs a job in it.
func (c *cluster) prepare(w way) []string {
	if w.policy == "" {
		c.slurm.Do(func() {
			up := exec.Command("scripts/lab-slurm", c.name)
			up.Stdin, up.Stderr = strings.NewReader(slurmNodes), os.Stderr
			must(0, up.Run())
		})
		return []string{"env", "SLURM_CONF=/run/slurm/slurm.conf", "/usr/bin/srun", "--quiet"}
	}
	c.do("policy", "set", string(w.policy))
	c.do("balance", map[bool]string{true: policy.BalanceOn, false: policy.BalanceOff}[w.moves])
	if w.policy == policy.RoundRobin {
		c.turnToFirst()
	}
	return []string{c.unum, "run"}
}

// play runs the workload, and returns its mean slowdown and the number of migrations. A job's time is that of its
// unum run or srun command.
func (c *cluster) play(sc *schedsim.Scenario, w way) (slowdown, moves float64) {
	start := c.prepare(w)
	time.Sleep(policy.StaleAfter) // the loads forget what ran before
	before, self, began := c.moves(), must(os.Executable()), time.Now()
	seconds := func(s float64) time.Duration { return time.Duration(s * float64(time.Second)) }
	slowdowns := make([]float64, len(sc.Jobs))
	var wg sync.WaitGroup
	for i, j := range sc.Jobs {
		arrival := began.Add(seconds(j.At))
		time.Sleep(time.Until(arrival))
		wg.Go(func() {
			must(c.exec(context.Background(), "n1", slices.Concat(asNobody, start,
				[]string{"--mem", fmt.Sprint((j.Memory+headroom)>>20, "M"), self, "-burn", seconds(j.CPU).String(), "-fill", fmt.Sprint(j.Memory)})))
			slowdowns[i] = time.Since(arrival).Seconds() / (j.CPU / speeds[0])
		})
	}
	wg.Wait()
	for _, s := range slowdowns {
		slowdown += s / float64(len(slowdowns))
	}
	return slowdown, float64(c.moves() - before)
}

// calibrate times one job on each node, and a job's migrations between all pairs of nodes.
func (c *cluster) calibrate() calibration {
	const probe = 4 // CPU seconds
	measured := make([]float64, len(speeds))
	var wg sync.WaitGroup
	for i := range speeds {
		wg.Go(func() {
			began := time.Now()
			c.do("run", "--on", fmt.Sprint("n", i+1), must(os.Executable()), "-burn", fmt.Sprint(probe, "s"))
			measured[i] = probe / time.Since(began).Seconds()
		})
	}
	wg.Wait()
	job := strings.TrimSpace(c.do("run", "--detach", "--on", "n1", must(os.Executable()), "-burn", "1h"))
	defer c.do("kill", "--signal", "KILL", job)
	route := []string{"n2", "n3", "n1", "n3", "n2", "n1"}
	var total time.Duration
	for _, node := range route {
		began := time.Now()
		c.do("migrate", job, node)
		total += time.Since(began)
	}
	return calibration{measured, total.Seconds() / float64(len(route))}
}

// turnToFirst advances round robin until the next job goes to n1, as the simulator's first does.
func (c *cluster) turnToFirst() {
	for range 2 * len(speeds) {
		if strings.TrimSpace(c.do("run", "hostname")) == fmt.Sprint("n", len(speeds)) {
			return
		}
	}
	log.Fatal("round robin does not reach the last node")
}

// moves counts the migrations of all jobs so far.
func (c *cluster) moves() (n int) {
	var jobs []struct{ Moves int }
	must(0, json.Unmarshal([]byte(c.do("ps", "--all", "--json")), &jobs))
	for _, j := range jobs {
		n += j.Moves
	}
	return n
}
