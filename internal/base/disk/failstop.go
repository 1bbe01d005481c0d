package disk

import (
	"fmt"
	"runtime"
	"strings"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// FailStop is the FS of one Pebble database, and provides its logger's Fatalf. Pebble expects a fatal error to end
// the process at once. A node stops in order instead, and FailStop keeps the database's files meanwhile.
type FailStop struct {
	FS
	report func(error)
	failed atomic.Bool
}

// NewFailStop passes fatal errors to report.
func NewFailStop(d FS, report func(error)) *FailStop { return &FailStop{FS: d, report: report} }

// Fatalf ends the calling goroutine, because Pebble would continue with broken state.
func (d *FailStop) Fatalf(format string, args ...any) {
	err := fmt.Errorf(format, args...)
	for _, arg := range args {
		if cause, ok := arg.(error); ok {
			err = cause // it has the errno
		}
	}
	d.failed.Store(true)
	d.report(err)
	runtime.Goexit()
}

// Remove does nothing after a fatal error. Other flushes and compactions continue, and may record their results in a
// manifest that the next start does not read.
func (d *FailStop) Remove(path string) error {
	if d.failed.Load() {
		return nil
	}
	return d.FS.Remove(path)
}

// ReuseForWrite keeps the old log after a fatal error, like Remove.
func (d *FailStop) ReuseForWrite(old, path string, category vfs.DiskWriteCategory) (File, error) {
	if d.failed.Load() {
		return d.Create(path, category)
	}
	return d.FS.ReuseForWrite(old, path, category)
}

// OpenDir returns a directory that replaces Pebble's panic at a change of manifests with a fatal error.
func (d *FailStop) OpenDir(path string) (File, error) {
	f, err := d.FS.OpenDir(path)
	if err != nil {
		return nil, err
	}
	return failStopDir{f, d}, nil
}

type failStopDir struct {
	File
	fs *FailStop
}

// Sync has only its caller to go by: the marker panics in a background goroutine, but others handle the error, and
// must not end with their mutex released.
func (f failStopDir) Sync() error {
	err := f.File.Sync()
	if err != nil {
		if _, caller, _, _ := runtime.Caller(1); strings.HasSuffix(caller, "/atomicfs/marker.go") {
			f.fs.Fatalf("%v", err)
		}
	}
	return err
}
