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
	"github.com/unum-os/unum/internal/base/printable"
	"github.com/unum-os/unum/internal/cluster/events"
	"github.com/unum-os/unum/internal/cluster/objects"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/control/api"
)

// resultsName is the name of the state.BackupObject that holds the record.
const resultsName = "results"

var store = objects.Store[record]{Kind: state.BackupObject}

func (s *Server) load() (record, error) {
	r, err := store.Get(s.cfg.State.View(), resultsName)
	return r.Value, err
}

// Report implements api.BackupsServer.
func (s *Server) Report(ctx context.Context, req *api.BackupResult) (*api.ReportBackupResponse, error) {
	if req.Destination == "" || len(req.Destination) > state.MaxPath {
		return nil, errs.E(errs.Invalid, "", "", "the destination of a backup must have 1 to %d bytes", state.MaxPath)
	}
	now := s.cfg.Clock.Wall().Unix()
	res := result{ID: state.Cut(req.Id, state.MaxText), Started: min(cmp.Or(req.Started.GetSeconds(), now), now), Ended: now, Bytes: req.Bytes, Failure: state.Cut(req.Error, maxFailure)}
	const act = "record backup"
	current := func() (state.View, error) {
		err := s.admit(ctx, act)
		return s.cfg.State.View(), err
	}
	err := store.Update(ctx, s.cfg.Callers.Do, act, resultsName, current, func(r *record) error {
		*r = r.add(req.Destination, res, s.cfg.Schedules.Backups())
		return nil
	})
	if err != nil {
		return nil, err
	}
	s.cfg.Recorder.Record(event(req.Destination, res))
	return &api.ReportBackupResponse{}, nil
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
	r, err := s.load()
	return r.judge(s.cfg.Schedules.Backups(), s.cfg.Clock.Wall().Unix()), err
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
		d := &api.BackupDestination{Destination: x.Name, Schedules: x.schedules, LastSuccess: timestamp(x.Success), Next: timestamp(x.next), Overdue: x.overdue, Failure: api.Text(x.failure)}
		for _, r := range x.Results {
			d.Results = append(d.Results, &api.BackupResult{Destination: x.Name, Id: api.Text(r.ID), Started: timestamp(r.Started), Ended: timestamp(r.Ended), Bytes: r.Bytes, Error: api.Text(r.Failure)})
		}
		resp.Destinations = append(resp.Destinations, d)
	}
	return resp, err
}

// Problems returns the destinations whose last backup has failed, and those that are overdue.
func (s *Server) Problems() (failed, overdue []string) {
	all, _ := s.statuses() // without the record, scheduled backups count as overdue
	for _, x := range all {
		if x.alarming {
			failed = append(failed, printable.String(x.Name))
		}
		if x.overdue {
			overdue = append(overdue, printable.String(x.Name))
		}
	}
	return failed, overdue
}

// Collectors returns the metrics, which are the same on all storage nodes.
func (s *Server) Collectors() []prometheus.Collector {
	return []prometheus.Collector{
		metric.Gauge("unum_backup_failed", "Destinations whose last backup has failed.", func() float64 { l, _ := s.Problems(); return float64(len(l)) }),
		metric.Gauge("unum_backup_overdue", "Destinations whose scheduled backup is overdue.", func() float64 { _, l := s.Problems(); return float64(len(l)) }),
		metric.Gauge("unum_backup_last_success_timestamp_seconds", "When the last successful backup ended, or 0.", func() (last float64) {
			r, _ := s.load() // 0 is as alarming as an error
			for _, d := range r {
				last = max(last, float64(d.Success))
			}
			return last
		}),
	}
}
