package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/lab"
	"github.com/unum-os/unum/internal/sched/policy"
	"github.com/unum-os/unum/internal/sys/cgroup"
)

// period is that of the CPU quotas, in microseconds. It is short, so that a throttled daemon still answers in time.
const period = 20_000

// headroom is the bytes that a job asks for besides its data.
const headroom = 64 << 20

// daemons is the bytes of a node that Slurm does not give to jobs.
const daemons = 256 << 20

// maxKills bounds how often one job is run again.
const maxKills = 20

// cluster is a lab whose nodes have the CPU quotas of speeds, and report them as their CPUs.
type cluster struct {
	lab        *lab.Lab
	name, unum string
	work       workload
	slurm      sync.Once
}

func openCluster(unum, name string, work workload) *cluster {
	c := &cluster{name: name, unum: unum, work: work}
	c.lab = must(lab.Open(name, lab.Hooks{Program: unum,
		Daemon: func(n lab.Node) []string {
			return []string{unum, "up", "--config", "", "--dir", n.DataDir, "--mount", n.Mount, "--share", fmt.Sprint(share(n.Index - 1))}
		},
		Healthy: func(ctx context.Context, _ *lab.Lab, n lab.Node) error {
			_, err := c.run(ctx, n.Name, "status", "--healthy")
			return err
		}}))
	for i, speed := range speeds {
		node := fmt.Sprint("n", i+1)
		group := filepath.Join("unum-lab", name, node)
		if work.limits != nil { // first, so that the new daemon reports it
			must(0, controller("memory", group).LimitMemory(work.limits[i], false))
		}
		must(0, c.lab.Restart(context.Background(), io.Discard, node))
		must(0, limitCPU(controller("cpu", group), speed))
	}
	return c
}

// controller returns the directory of a control group that has a controller, in either version.
func controller(name, group string) cgroup.Dir {
	for _, h := range must(cgroup.Hierarchies()) {
		if h.Has(name) && !h.Unified {
			return cgroup.Dir(filepath.Join(h.Mount, group))
		}
	}
	return cgroup.Dir(filepath.Join(cgroup.Mount(), group))
}

func limitCPU(dir cgroup.Dir, cpus float64) error {
	quota := fmt.Sprint(int(cpus * period))
	if dir.Has("cpu.max") {
		return dir.Write("cpu.max", fmt.Sprint(quota, " ", period))
	}
	return errors.Join(dir.Write("cpu.cfs_period_us", fmt.Sprint(period)), dir.Write("cpu.cfs_quota_us", quota))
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

// failure is the end of a command with an exit code other than 0.
type failure struct {
	argv []string
	code int
	said string
}

func (f failure) Error() string {
	return fmt.Sprintf("%s: exit code %d: %s", strings.Join(f.argv, " "), f.code, f.said)
}

func (c *cluster) exec(ctx context.Context, node string, argv []string) (string, error) {
	var out, errOut strings.Builder
	code, err := c.lab.Exec(ctx, node, lab.ExecOptions{Argv: argv, Dir: "/", Stdout: &out, Stderr: &errOut})
	if err == nil && code != 0 {
		err = failure{argv, code, errOut.String()}
	}
	return out.String(), err
}

// do runs unum on the home of all jobs.
func (c *cluster) do(args ...string) string { return must(c.run(context.Background(), "n1", args...)) }

// slurmNodes gives each node one job at a time, and makes Slurm prefer the faster ones.
func (c *cluster) slurmNodes() (conf string) {
	for i := range speeds {
		conf += fmt.Sprintf("NodeName=n%d CPUs=1 RealMemory=%d Weight=%[1]d\n", i+1, (c.work.memory(i)-daemons)>>20)
	}
	return conf + "PartitionName=main Nodes=n[1-3] Default=YES State=UP\n"
}

// prepare sets up a way of scheduling, and returns the command that runs a job in it.
func (c *cluster) prepare(w way) []string {
	if w.policy == "" {
		c.slurm.Do(func() {
			up := exec.Command("scripts/lab-slurm", c.name)
			up.Stdin, up.Stderr = strings.NewReader(c.slurmNodes()), os.Stderr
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

// runToEnd runs a job, and returns how often it was killed. Where memory is limited, it does what the job's user would:
// it runs a job again that was killed, and tries every second while no node has the memory.
func (c *cluster) runToEnd(argv []string) (kills int) {
	for {
		_, err := c.exec(context.Background(), "n1", argv)
		switch f, _ := errors.AsType[failure](err); {
		case err == nil:
			return kills
		case c.work.limits != nil && f.code == jobapi.CodeSignal+int(syscall.SIGKILL) && kills < maxKills:
			kills++
		case c.work.limits != nil && f.code == jobapi.CodeFailed && strings.Contains(f.said, "memory"):
			time.Sleep(time.Second)
		default:
			log.Fatal(err)
		}
	}
}

// play runs a scenario. A job's time lasts from its arrival to the end of its last unum run or srun command.
func (c *cluster) play(seed uint64, w way) result {
	sc := c.work.scenario(seed)
	start := c.prepare(w)
	time.Sleep(policy.StaleAfter) // the loads forget what ran before
	before, self, began := c.moves(), must(os.Executable()), time.Now()
	seconds := func(s float64) time.Duration { return time.Duration(s * float64(time.Second)) }
	slowdowns := make([]float64, len(sc.Jobs))
	var kills atomic.Int64
	var wg sync.WaitGroup
	for i, j := range sc.Jobs {
		arrival := began.Add(seconds(j.At))
		time.Sleep(time.Until(arrival))
		wg.Go(func() {
			kills.Add(int64(c.runToEnd(slices.Concat(asNobody, start, []string{"--mem", fmt.Sprint((j.Memory+headroom)>>20, "M"),
				self, "-burn", seconds(j.CPU).String(), "-fill", fmt.Sprint(j.Memory), fmt.Sprint("-grow=", c.work.limits != nil)}))))
			slowdowns[i] = time.Since(arrival).Seconds() / (j.CPU / speeds[0])
		})
	}
	wg.Wait()
	return result{Workload: c.work.name, Scale: c.work.scale, Way: w.name, Seed: seed,
		Slowdown: sample(slowdowns).mean(), Moves: float64(c.moves() - before), Kills: float64(kills.Load())}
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
