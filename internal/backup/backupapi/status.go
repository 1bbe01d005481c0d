package backupapi

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/metric"
	"github.com/unum-os/unum/internal/cluster/events"
	"github.com/unum-os/unum/internal/cluster/objects"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/control/api"
)

// The names of the objects that hold the record and the verifications.
const (
	resultsName       = "results"
	verificationsName = "verifications"
)

var (
	store             = objects.Store[record]{Kind: state.BackupObject}
	verificationStore = objects.Store[verifications]{Kind: state.BackupObject}
)

// admittedView returns the function through which objects.Store.Update reads in the name of an administrator.
func (s *Server) admittedView(ctx context.Context, act string) func() (state.View, error) {
	return func() (state.View, error) {
		err := s.admit(ctx, act)
		return s.cfg.State.View(), err
	}
}

// Report implements api.BackupsServer.
func (s *Server) Report(ctx context.Context, req *api.BackupResult) (*api.ReportBackupResponse, error) {
	if req.Destination == "" || len(req.Destination) > state.MaxPath {
		return nil, errs.E(errs.Invalid, "", "", "the destination of a backup must have 1 to %d bytes", state.MaxPath)
	}
	now := s.cfg.Clock.Wall().Unix()
	res := result{ID: state.Cut(req.Id, state.MaxText), Started: min(cmp.Or(req.Started.GetSeconds(), now), now), Ended: now, Bytes: req.Bytes, Failure: state.Cut(req.Error, maxFailure)}
	const act = "record backup"
	err := store.Update(ctx, s.cfg.Callers.Do, act, resultsName, s.admittedView(ctx, act), func(r *record) error {
		*r = r.add(req.Destination, res, s.cfg.Schedules.Backups())
		return nil
	})
	if err != nil {
		return nil, err
	}
	s.cfg.Recorder.Record(event(req.Destination, res))
	return &api.ReportBackupResponse{}, nil
}

// ReportVerification implements api.BackupsServer.
func (s *Server) ReportVerification(ctx context.Context, req *api.ReportVerificationRequest) (*api.ReportBackupResponse, error) {
	const act = "record verification"
	return &api.ReportBackupResponse{}, verificationStore.Update(ctx, s.cfg.Callers.Do, act, verificationsName, s.admittedView(ctx, act), func(all *verifications) error {
		known, err := s.statuses()
		if err == nil {
			*all, err = all.add(req, known, s.cfg.Clock.Wall().Unix())
		}
		return err
	})
}

func event(to string, res result) events.Event {
	e := events.Event{Kind: events.BackupCompleted, Text: fmt.Sprintf("the backup to %.200s is complete", to), Duration: time.Duration(res.Ended-res.Started) * time.Second}
	if res.Failure != "" {
		e.Kind, e.Text = events.BackupFailed, fmt.Sprintf("the backup to %.200s has failed", to)
		e.Private = e.Text + ": " + res.Failure // it may name a user's file
	}
	return e
}

// statuses does not wait for other nodes.
func (s *Server) statuses() ([]status, error) {
	view := s.cfg.State.View()
	var plans []plan
	for _, b := range s.cfg.Schedules.Backups() {
		p := plan{Backup: b}
		if b.Node != 0 {
			m, err := view.Member(b.Node)
			p.stranded = errs.Has(err, errs.NotFound) || err == nil && !m.State.Belongs()
		}
		plans = append(plans, p)
	}
	results, resultsErr := store.Get(view, resultsName)
	verified, verifiedErr := verificationStore.Get(view, verificationsName)
	return results.Value.statuses(verified.Value, plans, s.cfg.Clock.Wall().Unix()), cmp.Or(resultsErr, verifiedErr)
}

func timestamp(seconds int64) *timestamppb.Timestamp {
	if seconds == 0 {
		return nil
	}
	return &timestamppb.Timestamp{Seconds: seconds}
}

// Status implements api.BackupsServer.
func (s *Server) Status(ctx context.Context, _ *api.BackupStatusRequest) (*api.BackupStatusResponse, error) {
	if err := s.admit(ctx, "list backups"); err != nil {
		return nil, err
	}
	all, err := s.statuses()
	resp := &api.BackupStatusResponse{}
	for _, x := range all {
		d := &api.BackupDestination{Destination: x.Name, Schedules: x.backups.schedules, LastSuccess: timestamp(x.Success), Next: timestamp(x.backups.next),
			Overdue: x.backups.overdue, Failure: api.Text(x.backups.failure), ScheduleNodes: x.nodes}
		d.Verification = &api.BackupVerification{Schedules: x.verifying.schedules, Finished: timestamp(x.verified.Finished), Next: timestamp(x.verifying.next),
			Overdue: x.verifying.overdue, Failure: api.Text(x.verifying.failure), ChecksumsOnly: x.verified.ChecksumsOnly}
		for _, id := range x.verified.Damaged {
			d.Verification.Damaged = append(d.Verification.Damaged, api.Text(id))
		}
		for _, r := range x.Results {
			d.Results = append(d.Results, &api.BackupResult{Destination: x.Name, Id: api.Text(r.ID), Started: timestamp(r.Started), Ended: timestamp(r.Ended), Bytes: r.Bytes, Error: api.Text(r.Failure)})
		}
		resp.Destinations = append(resp.Destinations, d)
	}
	return resp, err
}

// Collectors returns the metrics, which are the same on all storage nodes.
func (s *Server) Collectors() []prometheus.Collector {
	count := func(name, help string, has func(status) bool) prometheus.Collector {
		return metric.Gauge(name, help, func() (n float64) {
			all, _ := s.statuses() // as in ReportHealth
			for _, x := range all {
				if has(x) {
					n++
				}
			}
			return n
		})
	}
	latest := func(name, help string, timeOf func(status) int64) prometheus.Collector {
		return metric.Gauge(name, help, func() (last float64) {
			all, _ := s.statuses() // 0 is as alarming as an error
			for _, x := range all {
				last = max(last, float64(timeOf(x)))
			}
			return last
		})
	}
	return []prometheus.Collector{
		count("unum_backup_failed", "Destinations whose last backup has failed.", func(x status) bool { return x.failed }),
		count("unum_backup_overdue", "Destinations whose scheduled backup is overdue.", func(x status) bool { return x.backups.overdue }),
		count("unum_backup_damaged", "Destinations in which a verification has found damaged backups.", func(x status) bool { return x.damaged }),
		count("unum_backup_unverified", "Destinations whose verification did not finish or is overdue.", func(x status) bool { return x.unverified }),
		latest("unum_backup_last_success_timestamp_seconds", "When the last successful backup ended, or 0.", func(x status) int64 { return x.Success }),
		latest("unum_backup_last_verification_timestamp_seconds", "When a verification last finished reading a destination, or 0.", func(x status) int64 { return x.verified.Finished }),
	}
}
