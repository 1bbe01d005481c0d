package api

import "context"

// Connector calls f with a new connection to the daemon, and closes the connection afterwards. Code below the
// command line takes one if it decides itself when, or how often, to connect.
type Connector func(ctx context.Context, f func(*Client) error) error
