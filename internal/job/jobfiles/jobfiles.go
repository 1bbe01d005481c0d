// Package jobfiles presents a server node's file system to the parts that run jobs. A job's files may be in the client,
// a session volume, another site's volume or an undo log, and the job's end or migration must wait for all of them.
package jobfiles

import (
	"context"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/change"
	"github.com/unum-os/unum/internal/fs/client"
	"github.com/unum-os/unum/internal/fs/client/authors"
	"github.com/unum-os/unum/internal/fs/rollback"
	"github.com/unum-os/unum/internal/fs/sessionfs"
	"github.com/unum-os/unum/internal/fs/sitefs"
	"github.com/unum-os/unum/internal/fs/watch"
	"github.com/unum-os/unum/internal/member/catalog"
)

// Files implements the file system interfaces of job/agent and job/migrate. All fields must be set before a job starts.
type Files struct {
	*client.Tree
	Remote   *sitefs.Service
	Rollback *rollback.Tree
	Sessions *sessionfs.Tree
	Watch    *watch.Service
	Catalog  *catalog.Catalog
}

// Secure also waits for the files of session volumes that are published after their close.
func (j *Files) Secure(ctx context.Context, since clock.Instant) error {
	if err := j.Sessions.AwaitReleased(ctx); err != nil {
		return err
	}
	return j.Tree.Secure(ctx, since)
}

// SecureJob implements agent.Attribution, and waits like Secure.
func (j *Files) SecureJob(ctx context.Context, began clock.Instant) error {
	if err := j.Sessions.AwaitReleased(ctx); err != nil {
		return err
	}
	return j.Tree.SecureJob(ctx, began)
}

// JobEnded implements agent.Attribution.
func (j *Files) JobEnded(job authors.Job, unlist func()) *authors.Author {
	return j.Tree.JobEnded(job, func() { j.Remote.JobEnded(job, unlist) })
}

// Published is sessionfs.Tree.Published.
func (j *Files) Published(ctx context.Context, sandbox int, since clock.Instant, ended bool) error {
	return j.Sessions.Published(ctx, sandbox, since, ended)
}

// Local implements migrate.Tree.
func (j *Files) Local(shown ids.Inode) bool { return j.Sessions.IsOpen(shown.Shown()) }

// WritingUndoLog implements agent.Attribution.
func (j *Files) WritingUndoLog() bool { return j.Rollback.Logging() }

// HasUndoLog implements agent.Attribution.
func (j *Files) HasUndoLog(id ids.Job) bool { return len(j.Rollback.Logs(id)) > 0 }

// Stays implements migrate.Tree.
func (j *Files) Stays(job ids.Job, self ids.Node) []change.Stay {
	return j.Watch.Stays(job, self)
}

// Arriving implements migrate.Tree.
func (j *Files) Arriving(job ids.Job, left clock.Instant, stays []change.Stay, has func(pid int) bool) (restored func()) {
	return j.Watch.Arriving(job, left, stays, has)
}
