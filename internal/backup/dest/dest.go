// Package dest stores the objects of a backup repository in a directory or an S3 bucket.
//
// An object is written whole or not at all, and is durable when Put returns. Names are relative and
// slash-separated; those of directories end with a slash, and the top directory's is empty.
//
// No error contains a credential. A bucket is reached only at the endpoint that the user named.
package dest

import (
	"context"
	"io"

	"github.com/unum-os/unum/internal/base/errs"
)

// Store is a destination. Its methods may be called concurrently.
type Store interface {
	// Put creates or replaces an object. Class NoSpace: the destination is full.
	Put(ctx context.Context, name string, data []byte) error
	// Get returns an object. Class NotFound: there is none. Class Corrupt: it is larger than limit.
	Get(ctx context.Context, name string, limit int64) ([]byte, error)
	// GetRange returns size bytes of an object from off on, or fewer if it ends earlier. Class NotFound: there is none.
	GetRange(ctx context.Context, name string, off, size int64) ([]byte, error)
	// List returns the sizes of a directory's entries by their last names. A missing directory is empty.
	List(ctx context.Context, dir string) (map[string]int64, error)
	// Delete durably removes an object or an empty directory, if it exists.
	Delete(ctx context.Context, name string) error
	// Lock excludes other writers, or fails with class Busy. The lock of a dead process needs no cleanup.
	Lock(ctx context.Context) (Lock, error)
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

func errOversized(name string, limit int64) error {
	return errs.E(errs.Corrupt, "", "", "%s is damaged: it is larger than %d bytes", name, limit)
}
