package volumeio

import (
	"context"
	"fmt"
	"io"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/control/api"
)

const (
	// SnapshotTime is the format of a snapshot's default name. A shell needs no quotes for it.
	SnapshotTime = "2006-01-02T15:04:05"
	// volumeTimeout bounds a change of a volume or of its snapshots.
	volumeTimeout = time.Minute
)

// TakeSnapshot makes a snapshot and says of whom it may lack something.
func TakeSnapshot(ctx context.Context, c *api.Client, req *api.SnapshotRequest) (*api.Snapshot, error) {
	ctx, cancel := context.WithTimeout(ctx, volumeTimeout)
	defer cancel()
	r, err := c.Volumes.Snapshot(ctx, req)
	if err != nil {
		return nil, err
	}
	if len(r.Without) > 0 {
		names := make([]string, len(r.Without))
		for i, n := range r.Without {
			names[i] = ids.Node(n).String()
		}
		fmt.Fprintf(os.Stderr, "unum: no answer from %s: the last few seconds of changes made there may be missing from the snapshot\n", strings.Join(slices.Compact(names), ", "))
	}
	return r.Snapshot, nil
}

// DropSnapshot deletes one, also when ctx has ended.
func DropSnapshot(ctx context.Context, c *api.Client, volume, name string) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), volumeTimeout)
	defer cancel()
	_, err := c.Volumes.DeleteSnapshot(ctx, &api.DeleteSnapshotRequest{Volume: volume, Name: name})
	return err
}

// Open returns the stream of a backup. It ends with ctx.
func Open(ctx context.Context, c *api.Client, req *api.SendRequest) io.Reader {
	return OpenOmitting(ctx, c, req, nil)
}

// OpenOmitting is Open for a request with Omit. Reading calls omit with each path that is left out.
func OpenOmitting(ctx context.Context, c *api.Client, req *api.SendRequest, omit func(path string)) io.Reader {
	stream, err := c.Volumes.Send(ctx, req)
	return &api.ChunkReader{Next: func() ([]byte, error) {
		if err != nil {
			return nil, err
		}
		r, err := stream.Recv()
		if omit != nil && len(r.GetOmitted()) > 0 {
			omit(string(r.Omitted))
		}
		return r.GetData(), err
	}}
}

// Quote returns a name or path for people, quoted if its bytes would do something to a terminal.
func Quote(name string) string {
	if q := strconv.Quote(name); q[1:len(q)-1] != name {
		return q
	}
	return name
}
