package volumeio

import (
	"context"
	"errors"
	"fmt"
	"io"
	"syscall"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/control/api"
)

// SendOptions says what Send writes, and where.
type SendOptions struct {
	Volume      string
	Snapshot    string    // "": take a new one, and keep it
	Since       string    // the base of an incremental backup; "": a full backup
	Destination string    // the name that is checked against the labels which the volume requires
	Out, Err    io.Writer // for the backup and for notices
}

// Send writes the backup of one volume. If ctx ends first, one write to Out may still be under way.
func Send(ctx context.Context, c *api.Client, o SendOptions) error {
	name, snapshot := o.Volume, o.Snapshot
	if err := CheckDestination(ctx, c, name, o.Destination, ""); err != nil {
		return errs.Wrap(err, "send volume", name)
	}
	made := snapshot == ""
	if made {
		taken, err := TakeSnapshot(ctx, c, &api.SnapshotRequest{Volume: name, Name: time.Now().Format(SnapshotTime), Unique: true})
		if err != nil {
			return err
		}
		snapshot = taken.Name
	}
	done := make(chan error, 1)
	go func() { // a signal does not interrupt the writing
		_, err := io.Copy(o.Out, Open(ctx, c, &api.SendRequest{Volume: name, Snapshot: snapshot, Since: o.Since}))
		done <- err
	}()
	var err error
	select {
	case err = <-done:
	case <-ctx.Done():
		err = context.Cause(ctx)
	}
	if made && err != nil {
		err = errors.Join(err, DropSnapshot(ctx, c, name, snapshot))
	} else if made {
		fmt.Fprintf(o.Err, "unum: snapshot %s is kept; for an incremental backup, run: unum volume send %s --since %s\n", snapshot, name, snapshot)
	}
	if errors.Is(err, syscall.EPIPE) {
		err = errs.E(errs.Unavailable, "send volume", name, "the reader has exited: the backup is not complete")
	}
	return err
}
