package schedule

import (
	"cmp"
	"context"
	"path"
	"strings"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/member/owned"
	"github.com/unum-os/unum/internal/service/schedule/cron"
)

// Backup is a schedule whose job backs the cluster up, or verifies the backups. Times are Unix seconds.
type Backup struct {
	Name, Destination string
	When              *cron.Expr
	Created           int64
	Planned           int64 // of the last run
	Problem           string
	Verifies          bool
	Node              ids.Node // the only one that may run the job, or 0
}

// Backups lists the schedules of backups and of their verifications. It does not wait for other nodes.
func (s *Server) Backups() (all []Backup) {
	_ = s.refresh() // the leader's round reports a failure
	for _, e := range *s.entries.Load() {
		if !e.isBackup() {
			continue
		}
		b := Backup{Name: owned.Name(e.object), Destination: cmp.Or(e.Backup, e.verifiedDestination()), When: e.expr,
			Created: e.Progress.Created, Planned: e.Last.Planned, Problem: e.Problem, Verifies: e.Backup == ""}
		if e.Job != nil && len(e.Job.Submission.Request.On) == 1 {
			b.Node = e.Job.Submission.Request.On[0]
		}
		all = append(all, b)
	}
	return all
}

// isBackup reports whether the schedule makes or verifies backups.
func (e *entry) isBackup() bool {
	return (e.Backup != "" || e.verifiedDestination() != "") && e.expr != nil
}

// verifiedDestination returns DEST if root's job is `unum backup verify DEST`, as unum backup schedule writes it.
func (e *entry) verifiedDestination() string {
	if e.Job == nil || e.object.Owner != 0 {
		return ""
	}
	argv := e.Job.Submission.Argv
	if len(argv) < 4 || string(argv[1]) != "backup" || string(argv[2]) != "verify" {
		return ""
	}
	for _, flag := range argv[4:] { // with --backup, for example, it would not read all backups
		if !strings.HasPrefix(string(flag), "--credentials=") {
			return ""
		}
	}
	if to := string(argv[3]); (path.IsAbs(to) || strings.HasPrefix(to, "s3://")) && !strings.HasSuffix(to, "/") {
		return api.Text(to)
	}
	return ""
}

func (s *Server) checkBackup(ctx context.Context, req *api.AddScheduleRequest) error {
	if req.Backup == "" {
		return nil
	}
	if req.Job == nil || len(req.Backup) > state.MaxPath {
		return errs.E(errs.Invalid, "", "", "a backup needs a job, and a destination of at most %d bytes", state.MaxPath)
	}
	_, rights, err := s.cfg.Store.Caller(ctx)
	if err == nil && !rights.Admin() {
		return errs.E(errs.Permission, "", "", "only an administrator may schedule backups")
	}
	return err
}
