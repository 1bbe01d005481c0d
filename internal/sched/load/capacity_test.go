package load

import (
	"os"
	"reflect"
	"runtime"
	"testing"

	"github.com/unum-os/unum/internal/cluster/queuestate"
)

func TestCapacity(t *testing.T) {
	const cpu, gib = queuestate.CPU, 1 << 30
	type resources = []queuestate.Resource
	gpus := map[string]string{"driver/nvidia/gpus/0000:01:00.0/information": "", "driver/nvidia/gpus/0000:02:00.0/information": "",
		"driver/nvidia/gpus/0000:03:00.0/information": "", "dev/nvidia0": "", "dev/nvidia12": "", "dev/nvidiactl": "", "dev/nvidia-uvm": "", "dev/7": ""}
	for name, c := range map[string]struct {
		cfg   Config
		files map[string]string
		want  queuestate.Amount
	}{
		"machine":     {want: queuestate.Amount{CPUs: 100 * cpu, Memory: 31 * gib}},
		"share":       {Config{Share: 0.29}, gpus, queuestate.Amount{CPUs: 29 * cpu, Memory: 9200 << 20}},
		"small share": {Config{Share: 0.0001}, nil, queuestate.Amount{CPUs: cpu, Memory: memoryStep}},
		"limits on the jobs": {Config{Jobs: "/jobs/n3"}, map[string]string{"cg/jobs/cpu.max": "250000 100000", "cg/jobs/memory.max": "4294967296"},
			queuestate.Amount{CPUs: 2 * cpu, Memory: 4 * gib}},
		"container": {Config{Jobs: "/jobs/n3"}, map[string]string{"cg/cpu.max": "50000 100000", "cg/memory.max": "4294967296"},
			queuestate.Amount{CPUs: cpu, Memory: 4*gib - 384<<20}},
		"GPUs":                   {Config{}, gpus, queuestate.Amount{CPUs: 100 * cpu, Memory: 31 * gib, Resources: resources{{Name: "gpu", Count: 2}}}},
		"one in MIG mode":        {Config{WholeGPUs: func() uint32 { return 1 }}, gpus, queuestate.Amount{CPUs: 100 * cpu, Memory: 31 * gib, Resources: resources{{Name: "gpu", Count: 1}}}},
		"devices with no driver": {Config{}, map[string]string{"dev/nvidia0": ""}, queuestate.Amount{CPUs: 100 * cpu, Memory: 31 * gib}},
		"setting adds": {Config{Resources: queuestate.Amount{CPUs: 200 * cpu, Resources: resources{{Name: "matlab", Count: 3}}}}, gpus,
			queuestate.Amount{CPUs: 200 * cpu, Memory: 31 * gib, Resources: resources{{Name: "gpu", Count: 2}, {Name: "matlab", Count: 3}}}},
		"setting hides GPUs": {Config{Resources: queuestate.Amount{Memory: 1000, Resources: resources{{Name: "gpu"}}}}, gpus,
			queuestate.Amount{CPUs: 100 * cpu, Memory: 1000}},
	} {
		f := machine(t)
		f.put("meminfo", "MemTotal:  %d kB\n", 32*gib>>10+100)
		f.put("self/mountinfo", "30 25 0:26 / %s/cg rw - cgroup2 cgroup2 rw\n", f.dir)
		f.put("self/cgroup", "0::/daemon\n")
		for file, text := range c.files {
			f.put(file, "%s", text)
		}
		c.cfg.dev = f.dir + "/dev"
		m := meter(f, c.cfg, 100)
		m.slow()
		got, ok := m.Capacity()
		if want := (queuestate.Capacity{Node: 3, Amount: c.want, Processor: runtime.GOARCH}); !ok || !reflect.DeepEqual(got, want) {
			t.Errorf("%s: %+v, %v; want %+v", name, got, ok, want)
		}
	}
}

func TestCapacityIsUnknownWithoutMemory(t *testing.T) {
	f := machine(t)
	if err := os.Remove(f.dir + "/meminfo"); err != nil {
		t.Fatal(err)
	}
	if c, ok := meter(f, Config{}, 2).Capacity(); ok {
		t.Errorf("%+v", c)
	}
}
