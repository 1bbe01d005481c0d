// Package dest stores the objects of a backup repository in a directory or an S3 bucket.
//
// An object is written whole or not at all, and is durable when Put returns. Names are relative and
// slash-separated; those of directories end with a slash, and the top directory's is empty.
//
// Lock and Announce keep replacing objects. For a writer that may neither replace nor delete, there are AppendOnly,
// TakeOver and Reserve.
//
// No error contains a credential. A bucket is reached only at the endpoint that the user named.
package dest

import (
	"context"
	"io"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
)

// Store is a destination. Its methods may be called concurrently.
type Store interface {
	// Put creates or replaces an object. Class NoSpace: the destination is full.
	Put(ctx context.Context, name string, data []byte) error
	// Create adds an object without replacing or deleting any, as far as the destination can promise that.
	// Class Exists: the name is taken.
	Create(ctx context.Context, name string, data []byte) error
	// Get returns an object. Class NotFound: there is none. Class Corrupt: it is larger than limit.
	Get(ctx context.Context, name string, limit int64) ([]byte, error)
	// GetRange returns size bytes of an object from off on, or fewer if it ends earlier. Class NotFound: there is none.
	GetRange(ctx context.Context, name string, off, size int64) ([]byte, error)
	// List returns the sizes of a directory's entries by their last names. A missing directory is empty.
	List(ctx context.Context, dir string) (map[string]int64, error)
	// Times returns when the objects of a directory were stored. In a bucket, the writer cannot choose that time.
	Times(ctx context.Context, dir string) (map[string]time.Time, error)
	// Delete durably removes an object or an empty directory, if it exists.
	Delete(ctx context.Context, name string) error
	// Lock excludes other writers, or fails with class Busy. The lock of a dead process needs no cleanup.
	Lock(ctx context.Context) (Lock, error)
	// KeepsDeleted reports whether a Delete has shown that the destination keeps the versions of deleted objects.
	KeepsDeleted() bool
	// Endpoint returns the URL of a bucket's service, in one spelling for each, or "" for a directory.
	Endpoint() string
	// String identifies the destination.
	String() string
}

// Lock is the right to change a destination.
type Lock interface {
	// Check returns an error if the lock has been lost.
	Check(ctx context.Context) error
	io.Closer
}

func errBusy() error {
	return errs.E(errs.Busy, "", "", "another unum backup command is writing there").WithRemedy("wait for it to finish")
}

func errTakenOver() error {
	return errs.E(errs.Busy, "", "", "another unum backup command has taken over")
}

func errOversized(name string, limit int64) error {
	return errs.E(errs.Corrupt, "", "", "%s is damaged: it is larger than %d bytes", name, limit)
}

// entry is a name in a listing.
type entry struct {
	size   int64
	stored time.Time // zero if it is unknown
}

func sizesOf(all map[string]entry) map[string]int64 {
	sizes := map[string]int64{}
	for name, e := range all {
		sizes[name] = e.size
	}
	return sizes
}

func timesOf(all map[string]entry) map[string]time.Time {
	times := map[string]time.Time{}
	for name, e := range all {
		times[name] = e.stored
	}
	return times
}
