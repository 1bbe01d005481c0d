package runc

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/auth/idmap"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/job/container"
	"github.com/unum-os/unum/internal/job/driver"
	"github.com/unum-os/unum/internal/job/driver/process"
	"github.com/unum-os/unum/internal/job/driver/runc/monitor"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/logs"
	"github.com/unum-os/unum/internal/job/rootfs/attrs"
	"github.com/unum-os/unum/internal/job/shim"
)

// The test binary is the shim and the monitor too. Only init is sure to run on the main thread.
func init() {
	if len(os.Args) == 2 && os.Args[1] == shim.Arg {
		shim.Main()
	} else if os.Args[0] == monitor.Name {
		os.Exit(monitor.Main())
	}
}

var ana = idmap.IDs{UID: 4001, GID: 4100, Groups: []uint32{4200}}

// idle is a script that says when it runs.
const idle = "echo ready; while :; do sleep 100 & wait; done"

// rig runs scripts in real containers.
type rig struct {
	*testing.T
	d     *Driver
	top   string
	user  idmap.IDs
	image jobapi.ImageConfig
	jobs  ids.Job
	heirs func(context.Context, bool) (container.Heirs, error) // for the next driver
}

func newRig(t *testing.T, user idmap.IDs) *rig {
	testenv.Root(t, "containers have namespaces and mounts")
	for _, name := range []string{"runc", "busybox", "setpriv"} {
		testenv.Program(t, name)
	}
	r := &rig{T: t, top: t.TempDir(), user: user, image: jobapi.ImageConfig{Format: jobapi.ImageFormat}}
	if err := CheckDisk(r.top); err != nil {
		testenv.Missing(t, "%v", err)
	}
	r.sh(fmt.Sprintf(`chmod 755 . ..; mkdir -m 700 data; mkdir -m 1777 shared; echo 10.0.0.1 first.unum > data/hosts
		mkdir -p %s; cd $_; mkdir bin etc srv; cp $(command -v busybox) bin; for a in $(busybox --list); do [ -e bin/$a ] || ln -s busybox bin/$a; done
		tools="/usr/bin/id /usr/bin/setpriv"; cp -L --parents $tools $(ldd $tools | grep -o '/[^ ]* ' | sort -u) .; cp usr/bin/id setid
		printf 'root:x:0:0::/root:\nweb:x:33:34::/srv:\n' > etc/passwd; printf 'ssl:x:50:web\nmail:x:8:\n' > etc/group
		chown -hR %d:%d ..; [ %[2]d != 0 ] || chmod 4755 setid`, r.imageDir(), user.UID, user.GID))
	list := attrs.Entry{Path: "setid", Mode: 0o4755}.Append(attrs.Entry{Path: "srv", UID: 33, GID: 34, Mode: 0o755}.Append(nil))
	r.must(os.WriteFile(r.imageDir()+attrs.Suffix, list, 0o644))
	r.openDriver()
	return r
}

func (r *rig) imageDir() string { return fmt.Sprintf("%s/images/%d/app", r.top, r.user.UID) }

// openDriver acts like a daemon's start.
func (r *rig) openDriver() {
	p, err := process.New(process.Config{Self: 1, Exe: "/proc/self/exe", Dir: r.top + "/data", Log: slog.Default(), Jobs: func() int { return 1 },
		Cgroup: fmt.Sprintf("unum-test-%d-%s", os.Getpid(), filepath.Base(r.Name())), Output: logs.Bound{Most: 1 << 20}})
	r.must(err)
	r.must(p.Open())
	r.Cleanup(p.Close)
	r.d = &Driver{Self: 1, Process: p, Log: slog.Default(), Dir: r.top + "/data", Mount: r.top + "/shared", Heirs: r.heirs}
	r.must(r.d.Open())
}

func (r *rig) must(err error) {
	r.Helper()
	if err != nil {
		r.Fatal(err)
	}
}

// sh runs a script on the node.
func (r *rig) sh(script string) string {
	r.Helper()
	out, err := exec.Command("bash", "-ec", "umask 022; cd "+r.top+"; "+script).CombinedOutput()
	if err != nil {
		r.Fatalf("%s: %v: %s", script, err, out)
	}
	return string(out)
}

// same compares texts without regard to white space.
func (r *rig) same(got, want string) {
	r.Helper()
	if got = strings.Join(strings.Fields(got), " "); got != want {
		r.Errorf("got  %s\nwant %s", got, want)
	}
}

type job struct {
	*task
	r   *rig
	dir string
}

func (r *rig) try(o container.Options, script string, edits ...func(*driver.Spec)) (*job, error) {
	r.must(os.WriteFile(r.imageDir()+jobapi.ImageConfigSuffix, wire.MustMarshal(r.image), 0o644))
	spec := &driver.Spec{User: r.user, Server: true, Root: &driver.Root{Dir: r.imageDir(), Layered: true, Fixed: true},
		Options: wire.MustMarshal(container.Launch{Options: o, Name: "db", Owner: r.user.UID}),
		Program: jobapi.Program{Argv: [][]byte{[]byte("sh"), []byte("-c"), []byte(script)}, Env: [][]byte{[]byte("PATH=/bin")},
			Cwd: []byte("/"), Stdio: [3]uint8{jobapi.Null, jobapi.Pipe, jobapi.Pipe}}}
	for _, edit := range edits {
		edit(spec)
	}
	r.jobs++
	j := &job{r: r, dir: r.TempDir()}
	t := r.d.NewTask(r.jobs, j.dir).(*task)
	if j.task = t; spec.Network != nil {
		t.OwnNetwork()
	}
	streams, err := t.Create()
	r.must(err)
	r.Cleanup(func() {
		t.Kill()
		t.Reap(nil)
		streams.Close()
		t.d.condemn(t.layer)
		testenv.Await(r, "the removal of the layer", func() bool { return !exists(t.layer) })
	})
	_, err = t.Start(spec)
	return j, err
}

func exists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}

func (r *rig) start(o container.Options, script string, edits ...func(*driver.Spec)) *job {
	r.Helper()
	j, err := r.try(o, script, edits...)
	r.must(err)
	return j
}

// prints runs a script to its end, and checks its standard output.
func (r *rig) prints(o container.Options, script, want string, edits ...func(*driver.Spec)) {
	r.Helper()
	j := r.start(o, script, edits...)
	j.wait()
	if r.same(j.output("out"), want); r.Failed() {
		r.Log(j.output("err"))
	}
}

func (j *job) wait() driver.Exit {
	j.r.Helper()
	ctx, cancel := context.WithTimeout(j.r.Context(), time.Minute)
	defer cancel()
	exit, err := j.Wait(ctx, nil)
	j.r.must(err)
	return exit
}

func (j *job) output(stream string) string {
	reader, buf := logs.NewReader(j.dir, stream, 0), make([]byte, 1<<16)
	defer reader.Close()
	n, _, _ := reader.Read(buf)
	return string(buf[:n])
}

func (j *job) await(text string) *job {
	j.r.Helper()
	testenv.Await(j.r, "the output "+text, func() bool { return strings.Contains(j.output("out"), text) })
	return j
}

func (j *job) open(c monitor.Command, script string) net.Conn {
	conn, err := j.Monitor(j.r.Context())
	j.r.must(err)
	conn.SetDeadline(time.Now().Add(time.Minute))
	if c.Argv == nil {
		c.Argv = []string{"sh", "-c", script}
	}
	j.r.must(shim.Write(conn, monitor.Request{Exec: &c}))
	return conn
}

// exec returns a command's stdout, stderr and exit code.
func (j *job) exec(c monitor.Command, script string, input ...monitor.Input) string {
	conn := j.open(c, script)
	defer conn.Close()
	for _, in := range input {
		j.r.must(shim.Write(conn, in))
	}
	for streams := [3]string{}; ; {
		var out monitor.Output
		j.r.must(shim.Read(conn, &out))
		if streams[out.FD] += string(out.Data); out.Ended {
			return fmt.Sprint(streams[1], " | ", streams[2], " | ", out.Code)
		}
	}
}

func (j *job) awaitHealth(want container.Condition) (v container.Verdict) {
	j.r.Helper()
	testenv.Await(j.r, fmt.Sprint("condition ", want), func() bool {
		var err error
		v, err = j.Health(j.r.Context())
		return err == nil && v.Condition == want
	})
	return v
}
