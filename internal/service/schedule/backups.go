package schedule

import (
	"context"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/member/owned"
	"github.com/unum-os/unum/internal/service/schedule/cron"
)

// Backup is a schedule whose job backs the cluster up. Times are Unix seconds.
type Backup struct {
	Name, Destination string
	When              *cron.Expr
	Created           int64
	Planned           int64 // of the last run
	Problem           string
}

// Backups lists the schedules of backups. It does not wait for other nodes.
func (s *Server) Backups() (all []Backup) {
	_ = s.refresh() // the leader's round reports a failure
	for _, e := range *s.entries.Load() {
		if e.isBackup() {
			all = append(all, Backup{owned.Name(e.object), e.Backup, e.expr, e.Progress.Created, e.Last.Planned, e.Problem})
		}
	}
	return all
}

func (e *entry) isBackup() bool { return e.Backup != "" && e.expr != nil }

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
