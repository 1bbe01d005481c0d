package api

import (
	"context"
	"time"
)

// ReconnectPause separates the attempts of a command that waits for its daemon to return.
const ReconnectPause = 100 * time.Millisecond

// Connect calls f with a new connection to the daemon behind path, and closes the connection afterwards.
func Connect(ctx context.Context, path string, f func(*Client) error) error {
	c, err := Dial(ctx, path)
	if err != nil {
		return err
	}
	defer c.Close()
	return f(c)
}

// Connector is Connect for a daemon that the caller has chosen. Code below the command line takes one if it decides
// itself when, or how often, to connect.
type Connector func(ctx context.Context, f func(*Client) error) error
