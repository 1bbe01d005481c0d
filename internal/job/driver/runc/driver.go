// Package runc is the driver that runs a service's image as a container. docs/internals/containers.md has the design.
//
// The program of a process task is the container's monitor (package monitor), which has runc start the container. Leases,
// limits, output and recovery are thus those of the process driver. The daemon itself only writes runc's configuration.
// On a node that cannot run containers, a job without container options runs like any other job with an image.
//
// Invariants:
//   - runc touches an image that an ordinary user can change only from within a user namespace.
//   - A writable layer is idle between two containers. It passes only to the run that the cluster state names as the heir
//     of its last run, so a layer never returns after its replica has run elsewhere.
//
// Failures: containers survive the daemon, and idle layers survive the machine. Without a quorum, no idle layer is removed.
package runc

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/job/container"
	"github.com/unum-os/unum/internal/job/driver"
	"github.com/unum-os/unum/internal/job/driver/runc/monitor"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/logs"
)

// Env is the daemon's variable that names another runc.
const Env = "UNUM_RUNC"

// Driver implements driver.Driver on the node's process driver, which the agent opens, serves and closes itself.
type Driver struct {
	Self    ids.Node
	Process driver.Driver
	Log     *slog.Logger
	Dir     string     // the node's data directory
	Mount   string     // of the shared file system
	Space   logs.Bound // says when the data directory is nearly full
	// Heirs returns the layers that this node keeps. With current, it first waits for the latest cluster state.
	// Nil: every layer ends with its container.
	Heirs func(ctx context.Context, current bool) (container.Heirs, error)

	stale    map[string]bool // the layers that Open has found, and no recovered task uses
	stopping context.Context
	stop     context.CancelFunc

	mu   sync.Mutex       // guards idle, and the labels on disk
	idle map[string]label // the layers that no container uses, by path
}

// Find returns the path of runc.
func Find() (string, error) {
	if path := os.Getenv(Env); path != "" {
		return findProgram("runc", path)
	}
	return findProgram("runc", "runc", "/usr/sbin/runc", "/usr/bin/runc", "/usr/local/sbin/runc")
}

// FindInit returns the path of a static program that can be a container's process 1.
func FindInit() (string, error) {
	return findProgram("tini", "tini-static", "/usr/bin/tini-static", "docker-init", "/usr/libexec/docker/docker-init", "catatonit")
}

func findProgram(debianPackage string, names ...string) (string, error) {
	for _, name := range names {
		if path, err := exec.LookPath(name); err == nil {
			return path, nil
		}
	}
	return "", errs.E(errs.NotFound, "", "", "%s is not installed (unum doctor --fix installs the package %s)", names[0], debianPackage)
}

// CheckDisk refuses a data directory on which the kernel keeps no writable layers.
func CheckDisk(dir string) error {
	var st unix.Statfs_t
	if unix.Statfs(dir, &st) == nil && (st.Type == unix.OVERLAYFS_SUPER_MAGIC || st.Type == unix.NFS_SUPER_MAGIC || st.Type == unix.FUSE_SUPER_MAGIC) {
		return errs.E(errs.NotSupported, "", "", "%s is on overlayfs, NFS or FUSE, which cannot hold a container's writable layer", dir)
	}
	return nil
}

// Open implements driver.Driver.
func (d *Driver) Open() error {
	d.stopping, d.stop = context.WithCancel(context.Background())
	d.stale, d.idle = map[string]bool{}, map[string]label{}
	entries, err := os.ReadDir(d.layers())
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		d.Log.Warn("cannot list the writable layers of containers", "err", err)
	}
	for _, e := range entries {
		d.stale[filepath.Join(d.layers(), e.Name())] = true
	}
	return nil
}

// Recover implements driver.Driver.
func (d *Driver) Recover(id ids.Job, dir string, h driver.Handle) (driver.Task, bool) {
	process, alive := d.Process.Recover(id, dir, h)
	t := d.wrap(id, process)
	if layer := d.layerOf(id, h); d.stale[layer] {
		delete(d.stale, layer)
		t.layer = layer
		t.Spare()
	}
	close(t.started)
	return t, alive
}

// Serve implements driver.Driver.
func (d *Driver) Serve(ctx context.Context) {
	context.AfterFunc(ctx, d.stop)
	for layer := range d.stale {
		d.release(layer)
	}
	go d.guardSpace(ctx)
	go d.sweepLayers(ctx)
}

// Close implements driver.Driver. The next daemon completes the removals.
func (*Driver) Close() {}

// Prewarm implements driver.Driver.
func (d *Driver) Prewarm() { d.Process.Prewarm() }

// NewTask implements driver.Driver.
func (d *Driver) NewTask(id ids.Job, dir string) driver.Task {
	return d.wrap(id, d.Process.NewTask(id, dir))
}

// Check implements driver.Driver.
func (d *Driver) Check(id ids.Job, spec *driver.Spec) error {
	c, err := d.plan(spec)
	switch {
	case err != nil:
		return err
	case c == nil, c.plain:
		return d.Process.Check(id, spec)
	}
	return d.Process.Check(id, monitorSpec(spec)) // the command may be in a mount, or belong to another user
}

func (d *Driver) refusal(lacks bool, why error) error {
	return &driver.StartError{Code: jobapi.CodeFailed, Lacks: lacks, Text: fmt.Sprintf("node %v cannot start the container: %s", d.Self, errs.Line(why))}
}

func dialMonitor(ctx context.Context, layer string) (net.Conn, error) {
	dir, err := os.Open(layer)
	if err != nil {
		return nil, err
	}
	defer dir.Close()
	return new(net.Dialer).DialContext(ctx, "unix", monitor.SocketPath(dir))
}
