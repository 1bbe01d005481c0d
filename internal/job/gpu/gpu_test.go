package gpu

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/rootfs/mounts"
)

// The specifications have the layouts of nvidia-ctk and amd-ctk. Devices that every machine has stand in for GPUs:
// /dev/null is 1:3, zero 1:5, full 1:7, random 1:8 and urandom 1:9.
const (
	nvidiaSpec = `---
cdiVersion: 0.5.0
kind: nvidia.com/gpu
devices:
  - name: "0"
    containerEdits:
      deviceNodes:
        - path: /dev/zero
  - name: "1"
    containerEdits:
      deviceNodes:
        - path: /dev/full
        - path: /dev/random
      hooks:
        - hookName: createContainer
          path: /usr/bin/nvidia-cdi-hook
          args: [nvidia-cdi-hook, chmod]
          timeout: 3
  - name: all
    containerEdits:
      deviceNodes:
        - path: /dev/zero
        - path: /dev/full
containerEdits:
  env:
    - NVIDIA_VISIBLE_DEVICES=void
  deviceNodes:
    - path: /dev/null
  hooks:
    - hookName: createContainer
      path: /usr/bin/nvidia-cdi-hook
      args: [nvidia-cdi-hook, update-ldcache]
      env: [NVIDIA_CTK_DEBUG=false]
  mounts:
    - hostPath: /etc/passwd
      containerPath: /usr/lib/libcuda.so.1.2
      options: [ro, nosuid, nodev, rbind, rprivate]
`
	amdSpec = `{"cdiVersion": "0.6.0", "kind": "amd.com/gpu", "devices": [
  {"name": "0", "containerEdits": {"deviceNodes": [{"path": "/dev/zero", "type": "c", "major": 1, "minor": 5, "permissions": "rwm"}, {"path": "/dev/urandom"}]}},
  {"name": "1", "containerEdits": {"deviceNodes": [{"path": "/dev/full"}, {"path": "/dev/urandom"}]}}], "containerEdits": {}}`
)

type files map[string]string

// machine returns a node with those files. A text that begins with /dev/ makes a link.
func machine(t *testing.T, all ...files) *Node {
	root := t.TempDir()
	for _, some := range all {
		for name, text := range some {
			path := filepath.Join(root, name)
			err := os.MkdirAll(filepath.Dir(path), 0o755)
			if err == nil && strings.HasPrefix(text, "/dev/") {
				err = os.Symlink(text, path)
			} else if err == nil {
				err = os.WriteFile(path, []byte(text), 0o644)
			}
			if err != nil {
				t.Fatal(err)
			}
		}
	}
	return Find(root)
}

func TestOthers(t *testing.T) {
	driver := files{ // the bus orders them otherwise than their names, and the third has no device file
		"proc/driver/nvidia/gpus/0000:01:00.0/information": "Model: \t\t A\nDevice Minor: \t 1\nGPU Excluded:\t No\n", "dev/nvidia1": "/dev/zero",
		"proc/driver/nvidia/gpus/0000:02:00.0/information": "Device Minor: \t 0\n", "dev/nvidia0": "/dev/full",
		"proc/driver/nvidia/gpus/0000:03:00.0/information": "Device Minor: \t 2\n",
		"sys/bus/pci/devices/0000:02:00.0/drm/renderD129":  "", "dev/dri/renderD129": "/dev/urandom",
	}
	nvidia, amd, broken := files{"etc/cdi/nvidia.yaml": nvidiaSpec}, files{"var/run/cdi/amd.json": amdSpec}, files{"etc/cdi/bad.json": "{"}
	for _, c := range []struct {
		name  string
		files []files
		own   []uint32
		want  string
	}{
		{"only a count", nil, []uint32{1}, "[] <nil>"},
		{"driver", []files{driver}, []uint32{0}, "[{1 7} {1 9}] <nil>"},
		{"driver, the other", []files{driver}, []uint32{1}, "[{1 5}] <nil>"},
		{"driver, too few", []files{driver}, []uint32{2}, "none for GPU 2"},
		{"none", []files{nvidia}, nil, "[{1 5} {1 7} {1 8}] <nil>"},
		{"one", []files{nvidia}, []uint32{1}, "[{1 5}] <nil>"},
		{"all", []files{nvidia}, []uint32{0, 1}, "[] <nil>"},
		{"a device that the specification lacks", []files{nvidia, driver}, []uint32{0, 1}, "[{1 9}] <nil>"},
		{"a shared device", []files{amd}, []uint32{1}, "[{1 5}] <nil>"},
		{"a shared device, none", []files{amd}, nil, "[{1 5} {1 9} {1 7}] <nil>"},
		{"two makers", []files{amd, nvidia}, []uint32{0}, "[{1 7} {1 8}] <nil>"},
		{"another maker's beside the driver", []files{amd, driver}, []uint32{0}, "[{1 7} {1 9}] <nil>"},
		{"a file is gone", []files{{"etc/cdi/a.yaml": strings.Replace(nvidiaSpec, "/dev/random", "/dev/gone", 1)}}, []uint32{1}, "[{1 5}] <nil>"},
		{"a GPU is gone", []files{{"etc/cdi/a.yaml": strings.Replace(nvidiaSpec, "/dev/zero", "/dev/gone", 1)}}, []uint32{0}, "GPU 0 has no device"},
		{"a GPU was added", []files{driver, {"etc/cdi/a.yaml": strings.Replace(nvidiaSpec, `"1"`, "other", 1)}}, []uint32{1}, "[{1 5}] <nil>"},
		{"broken", []files{broken}, []uint32{0}, "[] <nil>"},
		{"broken beside a good one", []files{broken, nvidia}, []uint32{1}, "[{1 5}] <nil>"},
	} {
		if got := fmt.Sprintln(machine(t, c.files...).Others(c.own)); !strings.Contains(got, c.want) {
			t.Errorf("%s: got %s, want %s", c.name, got, c.want)
		}
	}
}

func TestBesideMIG(t *testing.T) {
	driver := files{"proc/driver/nvidia/gpus/0000:01:00.0/information": "Device Minor: 0\n", "dev/nvidia0": "/dev/zero",
		"proc/driver/nvidia/gpus/0000:02:00.0/information": "Device Minor: 1\n", "dev/nvidia1": "/dev/full"}
	for _, first := range []string{`"0:0"`, "no-instances"} {
		n := machine(t, driver, files{"etc/cdi/a.yaml": strings.Replace(nvidiaSpec, `"0"`, first, 1)})
		own := []uint32{0}
		if got := fmt.Sprint(n.Offered(), n.Indexes(own), n.Ignored(), fmt.Sprintln(n.Others(own))); got != "1 [1] <nil>[{1 5}] <nil>\n" {
			t.Errorf("%s: %q", first, got)
		}
		if driver, _, err := n.ForImage(own); err != nil || len(driver.Hooks) != 2 { // the second is GPU 1's
			t.Errorf("%s: %+v, %v", first, driver, err)
		}
	}
}

func TestForImage(t *testing.T) {
	got, env, err := machine(t, files{"etc/cdi/nvidia.yaml": nvidiaSpec}).ForImage([]uint32{1})
	const hook = "/usr/bin/nvidia-cdi-hook"
	want := &mounts.Driver{Files: []mounts.DriverFile{{Source: "/etc/passwd", Target: "/usr/lib/libcuda.so.1.2"}}, Hooks: []mounts.Hook{
		{Path: hook, Args: []string{"nvidia-cdi-hook", "update-ldcache"}, Env: []string{"NVIDIA_CTK_DEBUG=false"}},
		{Path: hook, Args: []string{"nvidia-cdi-hook", "chmod"}, Timeout: 3 * time.Second}}}
	if err != nil || !reflect.DeepEqual(got, want) || fmt.Sprint(env) != "[NVIDIA_VISIBLE_DEVICES=void]" {
		t.Errorf("got %+v, %q, %v", got, env, err)
	}
	if got, _, err := machine(t, files{"etc/cdi/amd.json": amdSpec}).ForImage([]uint32{0, 1}); err != nil || !reflect.DeepEqual(got, &mounts.Driver{}) {
		t.Errorf("AMD: got %+v, %v", got, err)
	}
	for _, c := range []struct{ old, new, want string }{
		{"kind: nvidia.com/gpu", "kind: example.com/fpga", "write one with nvidia-ctk"},
		{"cdiVersion: 0.5.0", "cdiVersion: 9.0.0", "9.0.0"},
		{"createContainer", "poststop", "only createContainer hooks"},
		{"/etc/passwd", "/usr/lib/libcuda.so.0", "after each update of the driver"},
		{"[ro, nosuid, nodev, rbind, rprivate]", "[rw, bind]", "only read-only bind mounts"},
		{"[ro, nosuid, nodev, rbind, rprivate]", "[ro]\n      type: tmpfs", "only read-only bind mounts"},
		{"- path: /dev/null", "- path: /dev/gone", "/dev/gone"},
		{"- path: /dev/null", "- {path: /dev/gone, type: c, major: 1, minor: 3}", "load the driver's modules"},
		{"- path: /dev/null", "- {path: /dev/null, hostPath: /dev/urandom}", "does not have device 1:9 at /dev/null"},
	} {
		_, _, err := machine(t, files{"etc/cdi/nvidia.yaml": strings.Replace(nvidiaSpec, c.old, c.new, 1)}).ForImage([]uint32{1})
		if err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("with %s: got %v, want %s", c.new, err, c.want)
		}
	}
}

func TestVariables(t *testing.T) {
	p := &jobapi.Program{Env: bytes.Fields([]byte("A=1 CUDA_VISIBLE_DEVICES=7 UNUM_NODE_GPUS=7"))}
	want := func(text string) {
		t.Helper()
		if got := bytes.Join(p.Env, []byte(" ")); string(got) != text {
			t.Errorf("got %s, want %s", got, text)
		}
	}
	Renumber(p, []uint32{2, 5})
	want("A=1 CUDA_VISIBLE_DEVICES=0,1 UNUM_NODE_GPUS=2,5")
	Setenv(p, "CUDA_VISIBLE_DEVICES=1,-1,GPU-8f,9")
	Restore(p)
	want("A=1 CUDA_VISIBLE_DEVICES=5,-1,GPU-8f,9")
	Setenv(p, "UNUM_NODE_GPUS=7")
	Renumber(p, nil)
	want("A=1 CUDA_VISIBLE_DEVICES=")
}
