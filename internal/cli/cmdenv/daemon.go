package cmdenv

import (
	"context"
	"errors"
	"os"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/control/socket"
)

const (
	// AskLimit bounds a request that needs the cluster state. It is longer than an election.
	AskLimit = 20 * time.Second
	// longLimit bounds a request of several steps, such as the creation of a volume.
	longLimit = time.Minute
	// CompleteLimit is how long a user who presses Tab waits for the daemon.
	CompleteLimit = time.Second
)

// Connect calls f with a connection to this node's daemon.
func Connect(ctx context.Context, f func(*api.Client) error) error {
	return api.Connect(ctx, socket.Path(), f)
}

// Run returns the RunE of a subcommand that is connected throughout.
func Run(f func(cmd *cobra.Command, c *api.Client, args []string) error) func(*cobra.Command, []string) error {
	return func(cmd *cobra.Command, args []string) error {
		return Connect(cmd.Context(), func(c *api.Client) error { return f(cmd, c, args) })
	}
}

// Ask is AskUntil within AskLimit.
func Ask(cmd *cobra.Command, f func(context.Context, *api.Client) error) error {
	return askWithin(cmd, AskLimit, f)
}

// AskLong is Ask for a request of several steps.
func AskLong(cmd *cobra.Command, f func(context.Context, *api.Client) error) error {
	return askWithin(cmd, longLimit, f)
}

func askWithin(cmd *cobra.Command, limit time.Duration, f func(context.Context, *api.Client) error) error {
	ctx, cancel := context.WithTimeout(cmd.Context(), limit)
	defer cancel()
	return AskUntil(ctx, func(c *api.Client) error { return f(ctx, c) })
}

// AskUntil is Connect for a request that may need an administrator.
func AskUntil(ctx context.Context, f func(*api.Client) error) error {
	return Unentitled(os.Geteuid(), Connect(ctx, f))
}

// Unentitled adds a remedy to a refusal that root would not have got.
func Unentitled(uid int, err error) error {
	var e *errs.Error
	if uid == 0 || !errs.Has(err, errs.Permission) || !errors.As(err, &e) || strings.Contains(err.Error(), "\ntry: ") {
		return err
	}
	return (&errs.Error{Class: errs.Permission, Err: err}).WithRemedy("sudo unum %s, on a server node; or ask an administrator of the cluster", Typed(os.Args[1:]))
}
