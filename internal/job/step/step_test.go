package step

import (
	"fmt"
	"reflect"
	"strings"
	"sync"
	"testing"
)

func TestShape(t *testing.T) {
	for _, name := range []string{"SRUN_CPUS_PER_TASK", "SLURM_CPUS_PER_TASK", "SLURM_GPUS_PER_TASK", "SLURM_NTASKS_PER_NODE"} {
		t.Setenv(name, "")
	}
	a := &Allocation{Job: 9, Hosts: []string{"a", "b", "c"}, cpus: 4, memory: 8 << 20, gpus: [][]string{{"0"}, {"0"}, {"1"}}}
	for _, c := range []struct {
		jobTasks string
		r        Request
		want     string // the tasks of each part, or some of the error
	}{
		{"", Request{}, "[1 1 1]"},
		{"8", Request{}, "[3 3 2]"},
		{"2", Request{}, "[1 1]"},
		{"8", Request{Nodes: 1}, "[3]"},
		{"8", Request{Tasks: 2, Nodes: 3}, "[1 1]"},
		{"8", Request{TasksPerNode: 1}, "[1 1 1]"},
		{"8", Request{Tasks: 4, TasksPerNode: 4}, "[4]"},
		{"8", Request{Exclude: []string{"b", "z"}}, "[3 3]"},
		{"", Request{Tasks: 1, Hosts: []string{"c", "b"}}, "[1]"},
		{"", Request{Tasks: 13, Overcommit: true}, "[5 4 4]"},
		{"", Request{Tasks: 13}, "more processors requested"},
		{"8", Request{CPUsPerTask: 2}, "more processors requested"},
		{"", Request{Nodes: 4}, "needs 4 nodes"},
		{"", Request{Exclude: []string{"a", "b", "c"}}, "only 0"},
		{"", Request{Hosts: []string{"z"}}, "node z is not among"},
		{"", Request{Hosts: []string{"a"}, Exclude: []string{"a"}}, "both required and excluded"},
		{"", Request{Tasks: 4, Nodes: 1, TasksPerNode: 2}, "exceed --ntasks-per-node"},
		{"", Request{GPUsPerNode: 2}, "needs 2 GPUs"},
		{"", Request{GPUs: 2}, "divided evenly"},
		{"", Request{Tasks: 12, MemoryPerCPU: 3 << 20}, "needs 12 MiB"},
		{"", Request{TasksPerGPU: 2}, "[2 2 2]"},
		{"", Request{TasksPerGPU: 2, GPUs: 2, Nodes: 2}, "[2 2]"},
		{"", Request{TasksPerGPU: 2, Tasks: 9}, "needs 2 GPUs"},
		{"", Request{CPUsPerGPU: 4}, "[1 1 1]"},
		{"", Request{CPUsPerGPU: 5}, "need 5 CPUs"},
		{"", Request{CPUsPerGPU: 2, CPUsPerTask: 2}, "exclude each other"},
		{"many", Request{}, "SLURM_NTASKS"},
	} {
		t.Setenv("SLURM_NTASKS", c.jobTasks)
		s, err := a.shape(c.r)
		var tasks []int
		for _, p := range s.parts {
			tasks = append(tasks, p.tasks)
		}
		if err != nil && !strings.Contains(err.Error(), c.want) || err == nil && fmt.Sprint(tasks) != c.want {
			t.Errorf("%+v in a job of %q tasks: %v, %v; want %s", c.r, c.jobTasks, tasks, err, c.want)
		}
	}
}

func TestLineWriter(t *testing.T) {
	var out strings.Builder
	var mu sync.Mutex
	a, b := &lineWriter{mu: &mu, file: &out, label: "0: "}, &lineWriter{mu: &mu, file: &out, label: "1: "}
	long := strings.Repeat("x", maxLine)
	fmt.Fprint(a, "be")
	fmt.Fprint(b, "one\ntwo\nthr")
	fmt.Fprint(a, "gin\n")
	fmt.Fprint(a, long)
	if len(a.rest) > 0 {
		t.Error("a long line is kept in memory")
	}
	fmt.Fprint(a, "y\n")
	a.flush()
	b.flush()
	if got := strings.Replace(out.String(), long, "LONG", 1); got != "1: one\n1: two\n0: begin\n0: LONGy\n1: thr\n" {
		t.Errorf("%.100q", got)
	}
}

// FuzzDecode checks that a part survives its journey, and that any part that is accepted can describe its tasks.
func FuzzDecode(f *testing.F) {
	f.Add(`{"Tasks":2,"GPUs":["0","1"],"GPUsPerTask":1,"Label":true}`, "out-\xff%t")
	f.Add(`{"Tasks":2,"GPUsPerTask":1}`, "")
	f.Fuzz(func(t *testing.T, head, text string) {
		p, _, err := decode([]string{head, text, text, text, text, text, "true"})
		if err != nil {
			return
		}
		if p.Tasks > 0 {
			p.variables(p.Tasks - 1)
		}
		if again, command, err := decode(append(p.encode(), "true")); err != nil || !reflect.DeepEqual(again, p) || len(command) != 1 {
			t.Errorf("%+v becomes %+v, %v", p, again, err)
		}
	})
}
