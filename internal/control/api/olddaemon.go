package api

import (
	"context"
	"fmt"
	sync "sync"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"github.com/unum-os/unum/internal/base/errs"
)

// oldestMinor is the version of the API in release 0.5. An older daemon would silently ignore fields of requests. One
// keeps running when its program is replaced.
const oldestMinor = 47

// checkedSockets has the paths whose daemon is recent enough, because some commands connect once for each request.
var checkedSockets sync.Map

type oldDaemonAllowed struct{}

// AllowOldDaemon returns a context whose calls also reach a daemon before release 0.5. It is for the commands that
// stop or replace such a daemon.
func AllowOldDaemon(ctx context.Context) context.Context {
	return context.WithValue(ctx, oldDaemonAllowed{}, true)
}

// refuseOldDaemon asks for the daemon's version before this process's first call on a socket.
func (c *Client) refuseOldDaemon(ctx context.Context) error {
	if _, passed := checkedSockets.Load(c.path); passed || c.path == "" || ctx.Value(oldDaemonAllowed{}) != nil {
		return nil
	}
	var header metadata.MD // it has the version even if the daemon refuses this caller or method
	_, err := c.Node.Version(AllowOldDaemon(ctx), &VersionRequest{}, grpc.Header(&header))
	said := header.Get(versionKey)
	if len(said) == 0 {
		return err
	}
	var major, minor int
	if _, err := fmt.Sscanf(said[0], "%d.%d", &major, &minor); err == nil && major == Major && minor < oldestMinor {
		return errs.E(errs.NotSupported, "", "", "the running daemon is of a release before 0.5, which this command cannot use").
			WithRemedy("sudo unum down, then start the daemon again; or put its own release of unum back")
	}
	checkedSockets.Store(c.path, true)
	return nil
}
