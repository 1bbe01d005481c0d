package cli

import (
	"context"
	"io"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/unum-os/unum/internal/auth/passwd"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/cli/queueview"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/control/view"
)

// whenHelp explains what queueview.ParseWhen reads.
const whenHelp = `WHEN is today, yesterday, a weekday (the latest one, which may be today), a month or date such as
2026-03 or 2026-03-01, a time such as 14:00 or "2026-03-01 14:00", or an age such as 12h, 7d or
2w. Times are local, and a day or month stands for its beginning.`

// parseSince reads the value of --since.
func parseSince(cmd *cobra.Command, text string, now time.Time) (time.Time, error) {
	t, err := queueview.ParseWhen(text, now)
	switch {
	case err != nil:
		return t, refuse(cmd, "--since %w", err)
	case t.After(now):
		return t, refuse(cmd, "--since %q is in the future", text)
	}
	return t, nil
}

// parseQueueRef reads a job ID, or tasks of an array as in 12_3 and 12_[4-9].
func parseQueueRef(text string) (queueview.Ref, error) {
	array, tasks, hasTasks := strings.Cut(text, "_")
	if id, err := parseJob(array); err == nil && hasTasks {
		return queueview.ParseTasks(uint64(id), tasks)
	}
	id, err := parseJob(text)
	return queueview.Ref{Job: uint64(id)}, err
}

// queueEntries returns the whole answer of Queue.List, with a name or number for every user.
func queueEntries(ctx context.Context, c *api.Client, req *api.ListQueueRequest) (entries []*api.QueueEntry, err error) {
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	parts, err := c.Queue.List(ctx, req)
	for err == nil {
		var p *api.ListQueueResponse
		p, err = parts.Recv()
		entries = append(entries, p.GetEntries()...)
	}
	if err != io.EOF {
		return nil, err
	}
	names := map[uint32]string{}
	for _, e := range entries {
		e.User = view.User(names, &api.Job{User: e.User, Uid: e.Uid})
	}
	return entries, nil
}

func queueLister(ctx context.Context, c *api.Client) queueview.Lister {
	return func(job uint64) ([]*api.QueueEntry, error) {
		return queueEntries(ctx, c, &api.ListQueueRequest{Jobs: []uint64{job}})
	}
}

// owned is a queue entry or an account.
type owned interface {
	GetUser() string
	GetUid() uint32
}

// ofUser returns the items of the user with this name or number, or all items if name is empty. A name that
// neither an item nor this machine knows is an error, so that a typing mistake does not pass for an idle user.
func ofUser[T owned](name string, items []T) ([]T, error) {
	if name == "" {
		return items, nil
	}
	number := name
	if u, err := passwd.ByName(name); err == nil {
		number = u.Uid
	}
	uid, err := strconv.ParseUint(number, 10, 32)
	items = slices.DeleteFunc(items, func(x T) bool { return x.GetUser() != name && (err != nil || uint64(x.GetUid()) != uid) })
	if err != nil && len(items) == 0 {
		return nil, errs.E(errs.NotFound, "", "", "user %q has no account on this machine, and none of these jobs", name)
	}
	return items, nil
}
