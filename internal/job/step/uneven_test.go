package step

import (
	"fmt"
	"slices"
	"strings"
	"testing"
)

func TestStepsOnUnevenNodes(t *testing.T) {
	for name, value := range map[string]string{"SLURM_JOB_ID": "9", "SLURM_JOB_NODELIST": "a,b,c", "SLURM_CPUS_ON_NODE": "1", "SLURM_NTASKS": "5",
		"SLURM_JOB_CPUS_PER_NODE": "1(x2),3", "SLURM_MEM_PER_NODE": "1", "SLURM_MEM_PER_CPU": "1", "SRUN_CPUS_PER_TASK": "", "SLURM_CPUS_PER_TASK": ""} {
		t.Setenv(name, value)
	}
	a, err := Current()
	if err != nil {
		t.Fatal(err)
	}
	b := &board{cpus: [][]slot{make([]slot, 1), make([]slot, 1), make([]slot, 3)}, gpus: make([][]slot, 3)}
	for _, c := range []struct {
		r    Request
		want string // the node, tasks and MiB of each part, and the number of possible nodes; or some of the error
	}{
		{Request{}, "a:1:1 b:1:1 c:3:3 of 3"},
		{Request{Tasks: 4}, "a:1:1 b:1:1 c:2:3 of 3"},
		{Request{Tasks: 1}, "c:1:3 of 3"},
		{Request{Tasks: 2, Nodes: 1}, "c:2:3 of 1"},
		{Request{Tasks: 1, Memory: 2 << 20}, "c:1:2 of 1"},
		{Request{Tasks: 4, Nodes: 2, Hosts: []string{"b"}}, "b:1:1 c:3:3 of 2"},
		{Request{Tasks: 7, Overcommit: true}, "a:2:1 b:2:1 c:3:3 of 3"},
		{Request{Tasks: 6}, "more processors requested"},
		{Request{Tasks: 2, Hosts: []string{"a"}}, "more processors requested"},
	} {
		s, err := a.shape(c.r)
		got := fmt.Sprint(err)
		if err == nil {
			places, _ := b.choose(&s, false)
			got = ""
			for i, p := range places {
				got += fmt.Sprintf("%s:%d:%d ", a.Hosts[p.node], s.parts[i].tasks, s.parts[i].memory>>20)
			}
			got += fmt.Sprint("of ", len(s.allowed))
		}
		if !strings.HasPrefix(got, c.want) {
			t.Errorf("%+v: %s, want %s", c.r, got, c.want)
		}
	}
}

func FuzzParseRepeats(f *testing.F) {
	f.Add("3(x2),1")
	f.Add("1(x65536),(x")
	f.Fuzz(func(t *testing.T, text string) {
		if numbers := parseRepeats(text, 8); len(numbers) > 8 || slices.ContainsFunc(numbers, func(n int) bool { return n < 1 }) {
			t.Errorf("%v", numbers)
		}
	})
}
