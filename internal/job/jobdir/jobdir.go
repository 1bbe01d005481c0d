// Package jobdir defines the directory that a node keeps for each detached job. It holds the job's output
// (package logs) and the metadata by which the next daemon recovers the job.
package jobdir

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/job/driver"
	"github.com/unum-os/unum/internal/job/proto"
)

// Root returns the directory of all jobs, given the node's data directory.
func Root(data string) string { return filepath.Join(data, "jobs") }

// Path returns the directory of a job.
func Path(data string, id ids.Job) string { return filepath.Join(Root(data), fmt.Sprint(uint64(id))) }

// MetaFile is the name of the file that holds a Meta.
const MetaFile = "job"

// Meta is what the next daemon needs to know of a job. An attached job has no directory; its task keeps Record and
// the fields from Until on.
type Meta struct {
	Record jobstate.Job `cbor:"1,keyasint"`
	Shim   int          `cbor:"2,keyasint"` // pid
	Born   uint64       `cbor:"3,keyasint"` // its start time in clock ticks after boot: pids come again
	Boot   string       `cbor:"4,keyasint"` // the boot it ran in
	PGID   int          `cbor:"5,keyasint"` // the program's pid and process group, in the daemon's namespace; 0 unknown
	Since  uint64       `cbor:"6,keyasint"` // the program's start time
	// Until is when its time is up, a clock.Instant of Boot, and Limit that time in
	// nanoseconds; 0: none.
	Until int64 `cbor:"7,keyasint,omitempty"`
	Limit int64 `cbor:"8,keyasint,omitempty"`
	// From is when it began, a clock.Instant of Boot: what was lost before does not
	// concern it.
	From int64 `cbor:"9,keyasint,omitempty"`
	// Past is the processor time of the jobs before in the same shim, in nanoseconds.
	Past int64 `cbor:"10,keyasint,omitempty"`
	// Size is that of an attached job's program file at home.
	Size int64 `cbor:"11,keyasint,omitempty"`
	// Left replaces Until while the job is suspended, in nanoseconds. Held are the signals that wait meanwhile.
	Left int64 `cbor:"12,keyasint,omitempty"`
	Held []int `cbor:"13,keyasint,omitempty"`
	// Batch is that of proto.Launch, without a Signal that has been sent.
	Batch *proto.Batch `cbor:"14,keyasint,omitempty"`
	// Guest is that of proto.Launch.
	Guest bool `cbor:"15,keyasint,omitempty"`
	// Expired says that the job was told to end for its time limit, so its exit status does not count.
	Expired bool `cbor:"16,keyasint,omitempty"`
	// ReadsLeaseLock is set for every shim of release 0.5 or later; see OldShims. A daemon of 0.5 needs it to use shim.LockLease.
	ReadsLeaseLock bool `cbor:"17,keyasint,omitempty"`
	// Driver is that of proto.Launch.
	Driver string `cbor:"50,keyasint,omitempty"`
	// Whole says in a copy (package logcopy) where the output ends for good: a loss of power may cut the copy short.
	Whole *[2]int64 `cbor:"40,keyasint,omitempty"`
}

// Read returns the metadata in a directory.
func Read(dir string) (Meta, error) {
	var mt Meta
	b, err := os.ReadFile(filepath.Join(dir, MetaFile))
	if err != nil {
		return mt, err
	}
	return mt, wire.Unmarshal(b, &mt)
}

// Write replaces the metadata in a directory. That is durable except for a queued job: the cluster state knows such a
// job before it starts, and after a loss of power runs it again unless its end was recorded.
func Write(dir string, mt Meta) error {
	path, b := filepath.Join(dir, MetaFile), wire.MustMarshal(mt)
	tmp := path + ".new"
	f, err := os.OpenFile(tmp, os.O_CREATE|os.O_WRONLY|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	_, err = f.Write(b)
	durable := !mt.Record.Local.Queued
	if err == nil && durable {
		err = f.Sync()
	}
	if err := errors.Join(err, f.Close()); err != nil {
		return err
	}
	if err := os.Rename(tmp, path); err != nil || !durable {
		return err
	}
	d, err := os.Open(filepath.Dir(path))
	if err != nil {
		return err
	}
	return errors.Join(d.Sync(), d.Close())
}

// Handle returns what identifies the job's task to its driver.
func (mt *Meta) Handle() driver.Handle {
	h := driver.Handle{PID: mt.Shim, Program: mt.PGID, PastCPU: time.Duration(mt.Past)}
	if mt.Boot == clock.BootID() {
		h.Born, h.ProgramBorn = mt.Born, mt.Since
	}
	return h
}

// SetHandle is the inverse of Handle.
func (mt *Meta) SetHandle(h driver.Handle) {
	mt.Shim, mt.Born, mt.PGID, mt.Since, mt.Past, mt.Boot = h.PID, h.Born, h.Program, h.ProgramBorn, int64(h.PastCPU), clock.BootID()
	mt.ReadsLeaseLock = true
}
