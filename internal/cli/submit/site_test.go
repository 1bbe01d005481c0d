package submit

import (
	"fmt"
	"slices"
	"testing"

	"github.com/unum-os/unum/internal/control/api"
)

func nodeWith(host string, cpus int64, resources map[string]uint32) *api.QueueNode {
	return &api.QueueNode{Host: host, Status: "up", Capacity: &api.Amount{MilliCpus: cpus * milli, Resources: resources}}
}

func TestLayouts(t *testing.T) {
	f := newFake(t)
	r := f.expect("sbatch -n4 --wrap true", 0, "needs: 4 CPUs\nor: 2 CPUs on each of 2 nodes\n", "!of 3 nodes", "SLURM_TASKS_PER_NODE=4\n")
	if l := r.req.GetLayouts(); len(l) != 1 || !slices.Equal(l[0].Env, []string{"SLURM_TASKS_PER_NODE=2(x2)"}) {
		t.Errorf("layouts %v", l)
	}
	f.expect("sbatch -n4 -N1 --wrap true", 0, "!or:")
	for options, want := range map[string]string{"-n4": "4 1000 0", "-n3 -c2 --mem-per-cpu 1M": "3 2000 2097152", "-n4 --mem 1G": "4 1000 0",
		"-n4 -N2": "0 0 0", "-n4 --mincpus 2": "0 0 0"} {
		req := f.expect("sbatch "+options+" --wrap true", 0).req
		if got := fmt.Sprint(req.GetSplitTasks(), req.GetSplitEach().GetMilliCpus(), req.GetSplitEach().GetMemoryBytes()); got != want {
			t.Errorf("%s: the tasks, and the CPUs and memory of each, are %s, want %s", options, got, want)
		}
	}

	f.set(&api.SiteResponse{
		Partitions:   []*api.Partition{{Name: "big", Nodes: []string{"big"}}, {Name: "small", Default: true, Nodes: []string{"a1", "a2"}}},
		Reservations: []*api.Reservation{{Name: "one", Nodes: []string{"a1"}}}})
	f.expect("sbatch -n8 --wrap true", 0, "needs: 4 CPUs on each of 2 nodes", "!or:")
	f.expect("sbatch -n8 -p small,big --wrap true", 0, "needs: 8 CPUs\nor: 4 CPUs on each of 2 nodes\nor: 3 CPUs")
	f.expect("sbatch -n4 --reservation one --wrap true", 0, "needs: 4 CPUs\n", "!or:")
	f.expect("sbatch -p big --exclusive --wrap true", 0, "SLURM_TASKS_PER_NODE=16\n")
	f.refuses("sbatch -n9 --wrap true", "too large for the nodes that it may use")

	var many []*api.QueueNode
	for i := range 200 {
		many = append(many, nodeWith(fmt.Sprint("h", i), 256, nil))
	}
	f.set(nil, many...)
	if r := f.expect("sbatch -n200 --wrap true", 0, "needs: 200 CPUs\n", "or: 1 CPU on each of 200 nodes"); len(r.req.GetLayouts()) != maxLayouts-1 {
		t.Errorf("%d alternatives", len(r.req.GetLayouts()))
	}
	f.local = true
	f.expect("sbatch -n4 --wrap true", 0, "on: n2", "!or:")
}

func TestGPUTypes(t *testing.T) {
	f := newFake(t)
	f.set(nil, nodeWith("a", 4, map[string]uint32{"gpu": 2, "gpu:a100": 2}), nodeWith("b", 4, map[string]uint32{"gpu": 4, "gpu:2080ti": 4}))
	f.write("job.sh", "#!/bin/sh\n#SBATCH --gres=gpu:v100:1\n")
	for line, want := range map[string]string{
		"sbatch --gres=gpu:A100:2 job.sh":           "needs: 1 CPU, gpu=2, gpu:a100=2\n",
		"sbatch --gres=gpu:2080ti job.sh":           "needs: 1 CPU, gpu=1, gpu:2080ti=1\n",
		"sbatch --gres=gpu:1 job.sh":                "needs: 1 CPU, gpu=1\n",
		"sbatch --gpus-per-task=a100:1 --wrap true": "needs: 1 CPU, gpu=1, gpu:a100=1\n",
		"submit --resource gpu:a100=2 job.sh":       "needs: 1 CPU, gpu=2, gpu:a100=2\n",
	} {
		f.expect(line, 0, want, "!ignored")
	}
	f.refuses("sbatch job.sh", "no node has GPUs of the type v100; the types are 2080ti, a100")
	f.refuses("sbatch --gres=gpu:a100:1,gpu:2080ti:1 job.sh", "can have only one")
}
