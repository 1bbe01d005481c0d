// Package eventapi serves the Events service of the control API.
package eventapi

import (
	"cmp"
	"context"
	"slices"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/events"
	"github.com/unum-os/unum/internal/cluster/stateclient"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/member/owned"
)

// Server implements api.EventsServer.
type Server struct {
	api.UnimplementedEventsServer
	State     *stateclient.Client
	Callers   owned.Callers
	Recorder  *events.Recorder
	HasQuorum func() bool
}

// List implements api.EventsServer.
func (s *Server) List(ctx context.Context, req *api.ListEventsRequest) (*api.ListEventsResponse, error) {
	who, _, err := s.Callers.Principal(api.Peer(ctx))
	if err != nil {
		return nil, err
	}
	rights, err := s.State.View().Rights(who)
	if err != nil {
		return nil, err
	}
	resp := &api.ListEventsResponse{Cursor: map[string]uint64{}, Stale: !s.HasQuorum()}
	for _, t := range events.Topics {
		seq := req.After[string(t)]
		list, err := s.Recorder.After(t, seq)
		if err != nil {
			return nil, err
		}
		for _, e := range list {
			seq = max(seq, e.Seq)
			if time.Unix(0, e.Time).Before(req.Since.AsTime()) || req.Job != 0 && !slices.Contains(e.Jobs, ids.Job(req.Job)) {
				continue
			}
			if rights.MayManage(e.Owner) {
				e.Text = cmp.Or(e.Private, e.Text)
			}
			resp.Events = append(resp.Events, ToAPI(&e))
		}
		resp.Cursor[string(t)] = seq
	}
	slices.SortStableFunc(resp.Events, func(a, b *api.ClusterEvent) int { return a.Time.AsTime().Compare(b.Time.AsTime()) })
	return resp, nil
}

// ToAPI converts the public part of an event.
func ToAPI(e *events.Event) *api.ClusterEvent {
	p := &api.ClusterEvent{Id: e.ID, Time: timestamppb.New(time.Unix(0, e.Time)), Kind: api.Text(string(e.Kind)), Node: uint64(e.Node),
		Subject: api.Text(e.Subject), Text: api.Text(e.Text), Duration: durationpb.New(e.Duration), Count: e.Count,
		Code: api.Text(e.Code), Severity: api.Text(e.Severity), Unsent: e.Seq == 0}
	for _, j := range e.Jobs {
		p.Jobs = append(p.Jobs, uint64(j))
	}
	return p
}
