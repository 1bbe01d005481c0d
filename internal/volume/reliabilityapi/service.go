// Package reliabilityapi measures a node's repair speed, and collects the facts for `unum reliability`. The command
// evaluates them itself, so that no user can keep the daemon computing.
//
// On failure: a node that does not answer counts as down. A damaged measurement counts as none.
package reliabilityapi

import (
	"context"
	"log/slog"
	"maps"
	"reflect"
	"slices"
	"sync"
	"sync/atomic"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/rpc"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/member/catalog"
	"github.com/unum-os/unum/internal/member/datadir"
	"github.com/unum-os/unum/internal/member/members"
	"github.com/unum-os/unum/internal/member/replicas"
	"github.com/unum-os/unum/internal/store/block"
	"github.com/unum-os/unum/internal/store/disks"
	"github.com/unum-os/unum/internal/volume/volumes"
)

// Config holds the dependencies of a Service.
type Config struct {
	Dir      datadir.Dir
	Log      *slog.Logger
	RPC      *rpc.Endpoint
	Catalog  *catalog.Catalog
	Replicas *replicas.Set
	Tracker  *members.Tracker
	Layout   *volumes.Layout
	Volumes  *volumes.Service
	Repair   *block.RepairStatus
	Scrubber *block.Scrubber
	Disks    *disks.Set
}

// Service implements the Reliability service of the control API.
type Service struct {
	api.UnimplementedReliabilityServer

	cfg      Config
	measured atomic.Pointer[measurement]
}

// New creates the Service and registers its handler.
func New(cfg Config) *Service {
	sv := &Service{cfg: cfg}
	sv.load()
	cfg.RPC.Handle(methodReport, sv.serveReport)
	return sv
}

// methodReport takes nothing and returns a storage node's report.
const methodReport = "node.reliability"

type report struct {
	Placement   uint64      `cbor:"1,keyasint"` // the sum of the table to which Behind refers
	Behind      bool        `cbor:"2,keyasint"`
	Lost        bool        `cbor:"3,keyasint"`
	Disks       uint32      `cbor:"4,keyasint"`
	LargestDisk uint64      `cbor:"5,keyasint"`
	Repair      measurement `cbor:"6,keyasint"`
}

func (sv *Service) serveReport(context.Context, ids.Node, []byte, []byte) (any, []byte, error) {
	lost, _ := sv.cfg.Repair.LostFor()
	r := report{Placement: sv.cfg.Layout.Current().Sum, Behind: sv.cfg.Repair.Behind(), Lost: lost > 0, Repair: *sv.measured.Load()}
	extra := sv.cfg.Disks.Extra()
	r.Disks, r.LargestDisk = uint32(1+extra.Count), extra.Largest
	return r, nil, nil
}

// Facts describes the nodes and volumes.
func (sv *Service) Facts(ctx context.Context, _ *api.ReliabilityRequest) (*api.ReliabilityFacts, error) {
	short, cancel := context.WithTimeout(ctx, members.CallLimit)
	defer cancel()
	stale := sv.cfg.Catalog.Sync(short) != nil
	room, err := sv.cfg.Volumes.Room(ctx, &api.RoomRequest{})
	if err != nil {
		return nil, err
	}
	place := sv.cfg.Layout.Current()
	period, speed := sv.cfg.Scrubber.Pace()
	out := &api.ReliabilityFacts{Stale: stale, Placement: catalog.EncodeTable(place.Table), ScrubPeriod: durationpb.New(period), ScrubSpeed: speed,
		Detection: durationpb.New(max(sv.cfg.Tracker.Grace, sv.cfg.Catalog.RepairDelay()) + sv.cfg.Tracker.Grace)} // the longest wait, then the new placement and the scan

	free, stored := map[uint64]uint64{}, uint64(0)
	for _, d := range room.Disks {
		free[d.Node], stored = d.Free, stored+d.Content
	}
	votes, voters := map[ids.Node]bool{}, maps.Collect(sv.cfg.Replicas.Voters())
	for _, v := range room.Volumes {
		id, bytes := ids.Volume(v.Volume.Id), v.Volume.Bytes+v.SnapshotBytes
		if v.More { // not all snapshots were counted
			bytes = max(bytes, stored)
		}
		vol := &api.ReliabilityVolume{Name: v.Volume.Name}
		if vol.Parts, err = parts(sv.cfg.Catalog.Settings(id), place.Map.Copies(id), bytes, v.Volume.Stripes.GetUnconverted()); err != nil {
			return nil, errs.Wrap(err, "assess volume", vol.Name)
		}
		for _, g := range []ids.Group{ids.RecordGroup, ids.Volume(0).Group(), id.Group()} {
			group := &api.ReliabilityVolume_Group{}
			for _, n := range voters[g] {
				group.Voters, votes[n] = append(group.Voters, uint64(n)), true
			}
			vol.Groups = append(vol.Groups, group)
		}
		out.Volumes = append(out.Volumes, vol)
	}

	var wg sync.WaitGroup
	for _, m := range sv.cfg.Catalog.Members() {
		if m.Keeps() || votes[m.ID] {
			n := &api.ReliabilityNode{Id: uint64(m.ID), Domain: api.Text(m.Labels["failure-domain"]),
				Stores: m.Keeps() && m.State == state.Active, FreeBytes: free[uint64(m.ID)]}
			out.Nodes = append(out.Nodes, n)
			wg.Go(func() { n.Down = !sv.cfg.Tracker.Alive(m.ID) || sv.ask(ctx, m, place, n) != nil })
		}
	}
	wg.Wait()
	return out, nil
}

// parts lists every layout in which a volume has content. It refuses a setting that it does not know, which might
// lower the redundancy.
func parts(s catalog.VolumeSettings, copies int, bytes uint64, unconverted float64) ([]*api.ReliabilityVolume_Part, error) {
	if !reflect.DeepEqual(s, catalog.VolumeSettings{ID: s.ID, Copies: s.Copies, Quota: s.Quota, Compressed: s.Compressed, Offline: s.Offline, Session: s.Session, EC: s.EC,
		FileQuota: s.FileQuota, UserQuota: s.UserQuota, UserFileQuota: s.UserFileQuota, Users: s.Users, Mirror: s.Mirror, PromotedFrom: s.PromotedFrom, Require: s.Require}) {
		return nil, errs.E(errs.NotSupported, "", "", "the model does not cover one of its settings")
	}
	replicated := &api.ReliabilityVolume_Part{Data: 1, Width: uint32(copies), Bytes: bytes}
	if !s.EC.Valid() {
		return []*api.ReliabilityVolume_Part{replicated}, nil
	}
	replicated.Bytes = uint64(float64(bytes) * unconverted)
	all := []*api.ReliabilityVolume_Part{{Data: uint32(s.EC.K), Width: uint32(s.EC.Width()), Bytes: bytes - replicated.Bytes}}
	if replicated.Bytes > 0 {
		all = append(all, replicated)
	}
	return all, nil
}

// ask adds a member's own report to n.
func (sv *Service) ask(ctx context.Context, m state.Member, place *catalog.Placement, n *api.ReliabilityNode) error {
	ctx, cancel := context.WithTimeout(ctx, members.CallLimit)
	defer cancel()
	if !m.Keeps() {
		_, err := sv.cfg.RPC.Call(ctx, m.ID, members.MethodReport, nil, nil, &members.Report{})
		return err
	}
	var r report
	if _, err := sv.cfg.RPC.Call(ctx, m.ID, methodReport, nil, nil, &r); err != nil {
		return err
	}
	n.Behind = (r.Behind || r.Placement != place.Sum || sv.cfg.Layout.Outdated()) && slices.Contains(place.Map.Keepers(), m.ID)
	n.Lost, n.Disks, n.LargestDiskBytes, n.RepairSpeed = r.Lost, r.Disks, r.LargestDisk, r.Repair.speed()
	return nil
}
