package runc

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/job/container"
	"github.com/unum-os/unum/internal/job/driver"
	"github.com/unum-os/unum/internal/job/driver/runc/monitor"
)

const (
	// labelFile is in the directory of a layer. A layer without it ends with its container.
	labelFile = "label"
	// sweepEvery is how often the idle layers are compared with the cluster state.
	sweepEvery = 2 * time.Second
	// sweepLimit bounds the wait for a current cluster state.
	sweepLimit = 5 * time.Second
)

// label says whose files a layer holds.
type label struct {
	Run    container.Run `cbor:"1,keyasint"`
	Origin origin        `cbor:"2,keyasint"`
}

// origin is what two containers must have in common to use one layer.
type origin struct {
	Service     string `cbor:"1,keyasint"`
	Owner       uint32 `cbor:"2,keyasint"` // a cluster UID
	Image       string `cbor:"3,keyasint"`
	UID         uint32 `cbor:"4,keyasint"` // the files have this node's IDs, which an administrator can change
	GID         uint32 `cbor:"5,keyasint"`
	Subordinate uint32 `cbor:"6,keyasint"`
}

func writeLabel(layer string, l label) error {
	return disk.Replace(disk.Real, filepath.Join(layer, labelFile), wire.MustMarshal(l))
}

func (d *Driver) layers() string { return filepath.Join(d.Dir, "containers") }

func (d *Driver) layerOf(id ids.Job, h driver.Handle) string {
	return filepath.Join(d.layers(), fmt.Sprintf("%d.%d.%d", id, h.PID, h.Born))
}

// acquire creates the directory of a starting container's layer, from the idle layer that its run has inherited, if any.
func (d *Driver) acquire(layer string, l label) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	for path, idle := range d.idle {
		if idle != l {
			continue
		}
		if err := os.Remove(filepath.Join(path, monitor.SocketName)); err != nil && !errors.Is(err, os.ErrNotExist) {
			return err
		}
		if err := os.Rename(path, layer); err != nil {
			return err
		}
		delete(d.idle, path)
		return nil
	}
	d.discardRun(l.Run) // its origin differs
	if err := os.MkdirAll(layer, 0o700); err != nil {
		return err
	}
	return writeLabel(layer, l)
}

// release makes the layer of a container that has ended idle, or removes it if it has no label.
func (d *Driver) release(layer string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	var l label
	if b, err := os.ReadFile(filepath.Join(layer, labelFile)); err == nil && wire.Unmarshal(b, &l) == nil && d.Heirs != nil {
		d.idle[layer] = l
	} else {
		d.discard(layer)
	}
}

// discard deletes a layer in the background, because a large one must not delay the container's successor. The label
// goes first, so that the next daemon does not keep a partly deleted layer. d.mu is held.
func (d *Driver) discard(layer string) {
	delete(d.idle, layer)
	_ = os.Remove(filepath.Join(layer, labelFile)) // RemoveAll reports a failure
	go func() {
		if err := os.RemoveAll(layer); err != nil {
			d.Log.Warn("cannot remove a container's writable layer", "err", err)
		}
	}()
}

// discardRun deletes the idle layer of a run that starts without it. d.mu is held.
func (d *Driver) discardRun(run container.Run) {
	for path, l := range d.idle {
		if l.Run == run {
			d.discard(path)
		}
	}
}

// Inherit passes idle layers to the runs that the cluster has given to this node. The agent calls it when it accepts a
// run, so that a run which fails before its container starts still passes the layer on.
func (d *Driver) Inherit(ctx context.Context) error {
	if len(d.idleLayers()) == 0 {
		return nil
	}
	heirs, err := d.Heirs(ctx, false)
	if err != nil {
		return err
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	for path, l := range d.idle {
		heir, kept := heirs[l.Run]
		if !kept || heir == l.Run {
			continue
		}
		l.Run = heir
		if err := writeLabel(path, l); err != nil { // a full disk must not keep the container from starting
			d.Log.Warn("cannot keep a container's writable layer", "service", l.Origin.Service, "err", err)
			d.discard(path)
		} else {
			d.idle[path] = l
		}
	}
	return nil
}

func (d *Driver) idleLayers() map[string]label {
	d.mu.Lock()
	defer d.mu.Unlock()
	return maps.Clone(d.idle)
}

func (d *Driver) sweepLayers(ctx context.Context) {
	for clock.Sleep(ctx, sweepEvery) {
		if err := d.sweep(ctx); err != nil {
			d.Log.Debug("cannot tell which writable layers are still needed", "err", err)
		}
	}
}

// sweep removes the idle layers that no run will get. This node's replica of the cluster state may be older than a
// layer, as after a loss of power, so only a current state can condemn one.
func (d *Driver) sweep(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, sweepLimit)
	defer cancel()
	unwanted := d.idleLayers()
	for _, current := range []bool{false, true} {
		if len(unwanted) == 0 {
			return nil
		}
		heirs, err := d.Heirs(ctx, current)
		if err != nil {
			return err
		}
		maps.DeleteFunc(unwanted, func(_ string, l label) bool { _, kept := heirs[l.Run]; return kept })
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	for path, l := range unwanted {
		if d.idle[path] == l {
			d.discard(path)
		}
	}
	return nil
}
