// Package wasm is the driver that runs a WebAssembly module.
//
// The runtime (package wasi) is the job's program: the shim starts the node's own unum binary as the job's user. Streams,
// signals, limits, leases and recovery are thus those of the process driver, and the daemon never reads a module.
// Its tasks are not driver.Migratable, because the job is tied neither to a processor nor to a build of Unum.
package wasm

import (
	"context"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/job/driver"
)

// Driver implements driver.Driver on the node's process driver, which the agent opens, serves and closes itself.
type Driver struct{ driver.Driver }

// Open implements driver.Driver.
func (Driver) Open() error { return nil }

// Serve implements driver.Driver.
func (Driver) Serve(context.Context) {}

// Close implements driver.Driver.
func (Driver) Close() {}

// NewTask implements driver.Driver.
func (d Driver) NewTask(id ids.Job, dir string) driver.Task { return Wrap(d.Driver.NewTask(id, dir)) }

// Recover implements driver.Driver.
func (d Driver) Recover(id ids.Job, dir string, h driver.Handle) (driver.Task, bool) {
	t, alive := d.Driver.Recover(id, dir, h)
	return Wrap(t), alive
}

// abilities are those that a module's task takes from a process's.
type abilities interface {
	driver.Task
	driver.Recyclable
	driver.Networked
	driver.Pausable
	driver.Suspendable
	driver.Batch
	driver.Freezable
}

// Wrap returns the task of a module whose runtime is the given task of the process driver.
func Wrap(process driver.Task) driver.Task { return struct{ abilities }{process.(abilities)} }
