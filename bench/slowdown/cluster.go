package main

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log"
	"os"
	"path/filepath"
	"runtime"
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

// cluster is a lab whose nodes have the CPU quotas of speeds, and report them as their CPUs.
type cluster struct {
	lab  *lab.Lab
	unum string
}

func openCluster(unum, name string) *cluster {
	c := &cluster{unum: unum}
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

// run runs unum on a node and returns its output.
func (c *cluster) run(ctx context.Context, node string, args ...string) (string, error) {
	argv := append([]string{c.unum}, args...)
	if args[0] == "run" { // a job of root's would take along whatever anybody has written to this machine's /tmp
		argv = append([]string{"setpriv", "--reuid", "65534", "--regid", "65534", "--clear-groups"}, argv...)
	}
	var out, errOut strings.Builder
	code, err := c.lab.Exec(ctx, node, lab.ExecOptions{Argv: argv, Dir: "/", Stdout: &out, Stderr: &errOut})
	if err == nil && code != 0 {
		err = fmt.Errorf("unum %s: exit code %d: %s", strings.Join(args, " "), code, &errOut)
	}
	return out.String(), err
}

// do runs unum on the home of all jobs.
func (c *cluster) do(args ...string) string { return must(c.run(context.Background(), "n1", args...)) }

// play runs the workload, and returns its mean slowdown and the number of migrations. A job's time is that of its
// unum run command.
func (c *cluster) play(sc *schedsim.Scenario, w way) (slowdown float64, moves int) {
	c.do("policy", "set", string(w.policy))
	c.do("balance", map[bool]string{true: policy.BalanceOn, false: policy.BalanceOff}[w.moves])
	if w.policy == policy.RoundRobin {
		c.turnToFirst()
	}
	time.Sleep(policy.StaleAfter) // the loads forget what ran before
	before, self, began := c.moves(), must(os.Executable()), time.Now()
	seconds := func(s float64) time.Duration { return time.Duration(s * float64(time.Second)) }
	slowdowns := make([]float64, len(sc.Jobs))
	var wg sync.WaitGroup
	for i, j := range sc.Jobs {
		arrival := began.Add(seconds(j.At))
		time.Sleep(time.Until(arrival))
		wg.Go(func() {
			c.do("run", self, "-burn", seconds(j.CPU).String())
			slowdowns[i] = time.Since(arrival).Seconds() / (j.CPU / speeds[0])
		})
	}
	wg.Wait()
	for _, s := range slowdowns {
		slowdown += s / float64(len(slowdowns))
	}
	return slowdown, c.moves() - before
}

// timeMoves returns the mean seconds that a job's migration takes, over all pairs of nodes. The simulator gets that
// as the cost of a move.
func (c *cluster) timeMoves() float64 {
	job := strings.TrimSpace(c.do("run", "--detach", "--on", "n1", must(os.Executable()), "-burn", "1h"))
	defer c.do("kill", "--signal", "KILL", job)
	route := []string{"n2", "n3", "n1", "n3", "n2", "n1"}
	var total time.Duration
	for _, node := range route {
		began := time.Now()
		c.do("migrate", job, node)
		total += time.Since(began)
	}
	return total.Seconds() / float64(len(route))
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
