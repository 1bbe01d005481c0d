package queue

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/job/migrate/criu"
	"github.com/unum-os/unum/test/harness"
)

// gpuSpec lets three devices that every machine has stand in for GPUs. The driver is in /run/driver.
const gpuSpec = `cdiVersion: 0.5.0
kind: nvidia.com/gpu
devices:
  - {name: "0", containerEdits: {deviceNodes: [path: /dev/full]}}
  - {name: "1", containerEdits: {deviceNodes: [path: /dev/random]}}
  - {name: "2", containerEdits: {deviceNodes: [path: /dev/zero]}}
containerEdits:
  env: [NVIDIA_VISIBLE_DEVICES=void]
  deviceNodes: [path: /dev/urandom]
  hooks:
    - {hookName: createContainer, path: /bin/sh, args: [sh, /run/driver/hook], env: [PATH=/usr/bin:/bin:/sbin], timeout: 600}
  mounts:
    - {hostPath: /run/driver/libcuda.so.1.2, containerPath: /opt/gpu/libcuda.so.1.2, options: [ro, nosuid, nodev, bind]}
`

// gpuHook finds the root and pivots to it, as NVIDIA's does. It also shows whether it has root's rights on the node.
const gpuHook = `set -e
cd "$(sed 's/.*"path":"\([^"]*\)".*/\1/' "$(sed 's/.*"bundle":"\([^"]*\)".*/\1/')/config.json")"
unshare -m pivot_root . .
ln -s libcuda.so.1.2 opt/gpu/libcuda.so.1
if test -r /run/driver/private; then echo root; else echo user; fi > opt/gpu/rights
sleep 1000 &
`

// gpuProbe prints what CUDA is told, and the stand-ins that open.
const gpuProbe = `#!/bin/sh
echo "$CUDA_VISIBLE_DEVICES:" $(for d in full random zero; do (: < /dev/$d) 2> /dev/null && echo $d; done)
`

func TestGPUs(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Queue)
	t.Parallel()
	c := harness.UpWithImages(t, "--resources", "cpus=4,mem=2GiB,gpu=3")
	for name, text := range map[string]string{"spec": gpuSpec, "hook": gpuHook, "probe": gpuProbe} {
		if err := os.WriteFile(filepath.Join(c.Home, name), []byte(text), 0o755); err != nil {
			t.Fatal(err)
		}
	}
	for _, n := range []string{"n1", "n2"} {
		c.InstallCommands(n)
		c.Must(n, fmt.Sprintf(`mkdir -p /run/cdi /run/driver /unum/q; chmod 777 /unum/q; cd %s; cp spec /run/cdi/nvidia.yaml; cp hook /run/driver; cp probe /unum/q
			cd /run/driver; echo driver of %s > libcuda.so.1.2; chmod 666 libcuda.so.1.2; touch private; chmod 600 private`, c.Home, n))
	}
	c.Q("n1", "unum submit --on n1 --resource gpu=1 --out held sh -c './probe; exec sleep 1000'")
	c.QUntil("n1", "cat held", "0: full")
	c.RunParts([]harness.ImagePart{{Name: "devices", Run: gpuDevices}, {Name: "image", Run: gpuImage}, {Name: "move", Run: gpuMove}})
}

// gpuDevices runs while another job has GPU 0 of n1.
func gpuDevices(c harness.ImageLab) {
	batch := func(options, script string) string {
		return "rm -f out; " + harness.AsZora + "sbatch --wait -o out " + options + " --wrap '" + script + "' > /dev/null; sort out"
	}
	c.QWant("n1", batch("-w n1", "./probe; CUDA_VISIBLE_DEVICES=0,1,2 srun ./probe"), "0,1,2:\n:")
	c.QWant("n1", batch("-w n1 --gres gpu:2", "./probe; echo $SLURM_JOB_GPUS; unum run --on n1 ./probe"), "0,1: random zero\n1,2\n1,2: full random zero")
	c.QWant("n1", batch("-N 2 -n 4 --gres gpu:2", "srun --gpus-per-task 1 ./probe"), "0: full random\n0: random zero\n1: full random\n1: random zero")
	c.QWant("n1", batch("-N 2", "srun ./probe"), ":\n:")
	c.QWant("n2", harness.AsZora+"srun -w n1 --gres gpu:1 ./probe 2> /dev/null", "0: random")
	c.QWant("n2", "for i in 1 2 3 4 5 6 7 8 9; do unum run --on n1 ./probe; done | uniq", ": full random zero") // no shim keeps a filter
}

func gpuImage(c harness.ImageLab) {
	c.Push("app:gpu", v1.Config{Entrypoint: []string{"sh", "-c"}, Env: []string{"NVIDIA_VISIBLE_DEVICES=all"}})
	const script = `'/unum/q/probe; echo $NVIDIA_VISIBLE_DEVICES; cat /opt/gpu/libcuda.so.1 /opt/gpu/rights 2> /dev/null; (echo > /opt/gpu/libcuda.so.1.2) 2> /dev/null && echo written; :'`
	submit := func(unum, options string) string {
		return "rm -f out; " + unum + " submit --wait --out out --image $reg/app:gpu " + options + " " + script + " > /dev/null && cat out"
	}
	c.Says(submit("$zora", "--on n1 --resource gpu=1"), "0: random\nvoid\ndriver of n1\nuser\n")
	c.Says(submit("unum", "--on n2 --resource gpu=3 --mount /tmp:/mnt"), "0,1,2: full random zero\nvoid\ndriver of n2\nroot\n")
	c.Says(submit("$zora", "--on n1"), ":\nall\n")
	for change, want := range map[string]string{
		"echo 'echo no luck >&2; exit 3' > hook":                             `exit code 3: "no luck"`,
		"echo 'sleep 1000' > hook; sed -i 's/: 600/: 1/' ../cdi/nvidia.yaml": "did not end within 1s",
		"sed -i s,/opt/gpu,/unum/q, ../cdi/nvidia.yaml":                      "/unum is reserved",
		"rm ../cdi/nvidia.yaml":                                              "write one with nvidia-ctk",
	} {
		c.Must("n2", "cd /run/driver; "+change)
		c.Fails(strings.Replace(submit("$zora", "--on n2 --resource gpu=1"), "> /dev/null &&", "2>&1 &&", 1), 125, want)
		c.Must("n2", "cd "+c.Home+"; cp spec /run/cdi/nvidia.yaml; cp hook /run/driver")
	}
}

// gpuMove: a job without GPUs opens none on the node that it moves to.
func gpuMove(c harness.ImageLab) {
	testenv.CRIU(c.T, criu.Find)
	id := c.Q("n1", "unum submit --out moved sh -c 'echo $UNUM_NODE; until test -e go; do sleep 0.1; done; ./probe'")
	c.QUntil("n1", "grep -c n moved", "1")
	c.QWant("n1", "unum migrate "+id+" $(tr 12 21 < moved) > /dev/null; touch go; unum wait "+id+"; tail -1 moved", ":")
}
