package runc

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/job/driver/runc/monitor"
	"github.com/unum-os/unum/internal/job/shim"
)

const (
	// spaceEvery is how often the free space of the data directory is checked.
	spaceEvery = 2 * time.Second
	// evictionPause follows a search for a large layer. It lets that be removed, and bounds the cost on a disk that stays full.
	evictionPause = 15 * time.Second
	// largeLayer is the size, in bytes, below which a layer is not blamed for a full disk.
	largeLayer = 256 << 20
)

// guardSpace keeps a runaway container from taking the space of the node's replicas.
func (d *Driver) guardSpace(ctx context.Context) {
	for clock.Sleep(ctx, spaceEvery) {
		if d.Space.Short(d.Dir) {
			d.evictLargest(ctx, largeLayer)
			clock.Sleep(ctx, evictionPause)
		}
	}
}

// evictLargest frees the largest layer, if that exceeds size, and ends its container.
func (d *Driver) evictLargest(ctx context.Context, size int64) {
	var largest string
	entries, _ := os.ReadDir(d.layers()) // the first container creates it
	for _, e := range entries {
		layer := filepath.Join(d.layers(), e.Name())
		if used := diskUsage(layer); used > size {
			largest, size = layer, used
		}
	}
	if largest == "" || d.emptyIfIdle(largest, size) {
		return
	}
	conn, err := dialMonitor(ctx, largest)
	if err != nil {
		return // it is starting, or its layer is being removed
	}
	defer conn.Close()
	d.condemn(largest)
	why := fmt.Sprintf("the disk of node %v is nearly full, and the container has written %d MiB outside its mounts", d.Self, size>>20)
	err = shim.Write(conn, monitor.Request{Kill: why})
	d.Log.Warn("ending a container to free disk space", "layer", largest, "bytes", size, "err", err)
}

// emptyIfIdle deletes the files of an idle layer, and reports whether the layer was idle.
func (d *Driver) emptyIfIdle(layer string, size int64) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	l, idle := d.idle[layer]
	if !idle {
		return false
	}
	d.Log.Warn("removing the writable layer of a stopped container to free disk space", "service", l.Origin.Service, "bytes", size)
	d.discard(layer)
	// An empty layer takes its place, so that the container's next start tells the owner.
	empty := layer + "." + monitor.EvictedName
	err := errors.Join(os.Mkdir(empty, 0o700), os.WriteFile(filepath.Join(empty, monitor.EvictedName), nil, 0o600), writeLabel(empty, l))
	if d.idle[empty] = l; err != nil {
		d.Log.Warn("cannot note the removal for the container's next start", "service", l.Origin.Service, "err", err)
		d.discard(empty)
	}
	return true
}

// condemn has the layer of a running container removed when that ends.
func (d *Driver) condemn(layer string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if _, idle := d.idle[layer]; !idle { // or else the next search empties it
		_ = os.Remove(filepath.Join(layer, labelFile)) // likewise after a failure
	}
}

func diskUsage(dir string) (bytes int64) {
	filepath.WalkDir(dir, func(path string, _ fs.DirEntry, _ error) error {
		var st unix.Stat_t
		if unix.Lstat(path, &st) == nil {
			bytes += st.Blocks * unix.S_BLKSIZE / max(int64(st.Nlink), 1)
		}
		return nil
	})
	return bytes
}
