package driver

import (
	"context"
	"net"

	"github.com/unum-os/unum/internal/job/container"
)

// Container is a Task that can run further commands beside its program.
type Container interface {
	// Health returns the result of the container's health command.
	Health(context.Context) (container.Verdict, error)
	// Monitor connects to the container's monitor; package runc/monitor has the protocol.
	Monitor(context.Context) (net.Conn, error)
}
