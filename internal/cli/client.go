package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strconv"
	"strings"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/control/socket"
	"github.com/unum-os/unum/internal/job/jobapi"
)

const (
	// askTimeout bounds the questions that are answered at once.
	askTimeout = 15 * time.Second
	// awayLimit is how long a waiting command tolerates an absent daemon, unless the patience is longer.
	awayLimit = time.Minute
)

// fail prints err as the failure of verb and returns 125.
func fail(errOut io.Writer, verb string, err error) int {
	var e *errs.Error
	text := err.Error()
	if errors.As(err, &e) && e.Remedy != "" && !strings.Contains(text, "\ntry: ") {
		text += "\ntry: " + e.Remedy
	}
	fmt.Fprintf(errOut, "unum: %s: %s\n", verb, text)
	return jobapi.CodeFailed
}

// persist is api.Connect for a command that waits for a detached job. Such a job outlives its daemon, so persist
// repeats f with the next daemon.
func persist(ctx context.Context, sock string, f func(c *api.Client) error) error {
	var limit time.Duration // it never shrinks, because a detached job also outlasts a daemon that was stopped
	for away := time.Duration(0); ; away += api.ReconnectPause {
		began := time.Now()
		patience := socket.Patience(sock, 0)
		limit = max(limit, patience)
		err := api.Connect(ctx, sock, func(c *api.Client) error {
			limit = max(limit, awayLimit)
			return f(c)
		})
		if took := time.Since(began); !errs.Has(err, errs.Unavailable) { // such as a relay without a quorum
			if away += took; away >= patience {
				return err
			}
		} else if took > api.ReconnectPause { // it went away while this waited
			away = 0
		}
		if !errs.Transient(err) || away >= limit || !clock.Sleep(ctx, api.ReconnectPause) {
			return err
		}
	}
}

// checkHealthy returns nil if the node does all it is there for, and otherwise what is
// wrong with it.
func checkHealthy(ctx context.Context, sock string) error {
	return api.Connect(ctx, sock, func(c *api.Client) error {
		_, err := c.Node.Healthy(ctx, &api.HealthyRequest{})
		return err
	})
}

// parseJob reads a job number, with or without a leading %.
func parseJob(s string) (ids.Job, error) {
	n, err := strconv.ParseUint(strings.TrimPrefix(s, "%"), 10, 64)
	if err != nil || n == 0 {
		return 0, errs.E(errs.Invalid, "", "", "job %q: want a number, as unum ps shows them", s)
	}
	return ids.Job(n), nil
}
