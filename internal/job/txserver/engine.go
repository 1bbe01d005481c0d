package txserver

import (
	"context"
	"errors"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/tx/txfs"
)

// Engine begins and commits transactions.
type Engine interface {
	// Begin pins a base that has every write that has returned. ctx lasts as long as the transaction.
	Begin(ctx context.Context) (Tx, error)
	// Committed returns a transaction's final outcome. It fails with class Invalid for a malformed ID.
	Committed(ctx context.Context, id string) (bool, error)
}

// Tx is one of the Engine's transactions. Its methods may fail with a *Conflict.
type Tx interface {
	txfs.Source
	ID() string
	// Commit changes nothing if it fails, unless the error is ErrUnknown.
	Commit(ctx context.Context, parts []txfs.Part) error
	// Close releases the transaction, and aborts it unless Commit was called.
	Close()
}

// ErrUnknown says that a commit may or may not take effect.
var ErrUnknown = errors.New("the cluster has not confirmed the commit")

// Conflict says that an inode, or with Name that name in the directory, has changed since the base or is locked.
type Conflict struct {
	Ino    ids.Inode
	Name   string
	Reason string
}

func (c *Conflict) Error() string { return c.Reason }
