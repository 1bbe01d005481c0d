package step

import (
	"os"
	"slices"
	"testing"
)

func TestMovedJobNamesItsPresentNode(t *testing.T) {
	const old = "former.example"
	here, _ := os.Hostname()
	for name, value := range map[string]string{"SLURM_JOB_ID": "7", "SLURM_JOB_NODELIST": old, "SLURM_CPUS_ON_NODE": "1", "UNUM_JOB": "7"} {
		t.Setenv(name, value)
	}
	for list, want := range map[string]string{"": here, old: here, "other": "other"} {
		if got, err := ExpandHosts(list); err != nil || !slices.Equal(got, []string{want}) {
			t.Errorf("%q expands to %v, %v", list, got, err)
		}
	}
	a, err := Current()
	if err != nil {
		t.Fatal(err)
	}
	if nodes, err := a.findAll([]string{here, old, "former"}); err != nil || !slices.Equal(nodes, []int{0}) {
		t.Errorf("its names are nodes %v, %v", nodes, err)
	}
	if p := a.parts(&shape{parts: []size{{tasks: 1}}, tasks: 1}, []placement{{}}, Options{}, 0)[0]; p.Host != here || !slices.Contains(p.Env, "SLURM_JOB_NODELIST="+here) {
		t.Errorf("a step runs on %s with %v", p.Host, p.Env)
	}
	t.Setenv("UNUM_JOB", "8") // a job that job 7 has started on this node
	if got, _ := ExpandHosts(""); !slices.Equal(got, []string{old}) {
		t.Errorf("another job's list expands to %v", got)
	}
}
