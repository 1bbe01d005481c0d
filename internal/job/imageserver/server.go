// Package imageserver implements the service Images of the control API.
package imageserver

import (
	"context"
	"fmt"
	"regexp"
	"slices"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/cluster/stateclient"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/job/home"
)

// maxUses bounds the uses that are reported for one image.
const maxUses = 10

// Server implements api.ImagesServer.
type Server struct {
	api.UnimplementedImagesServer
	State *stateclient.Client
	Home  *home.Home
}

// Uses implements api.ImagesServer. It searches the encoded records for the images' paths, so that it finds every
// stored version of a service without knowing the controllers' formats.
func (s *Server) Uses(ctx context.Context, _ *api.ImageUsesRequest) (*api.ImageUsesResponse, error) {
	store, err := s.Home.ImagesDir(ctx, api.LocalPeer(ctx))
	if err != nil {
		return nil, err
	}
	pattern, err := regexp.Compile(regexp.QuoteMeta(store) + "/(" + regexp.QuoteMeta(jobstate.ImagePrefix) + "[0-9a-f]{64}-(?:amd64|arm64))")
	if err != nil {
		return nil, err
	}
	resp, seen := &api.ImageUsesResponse{}, map[string][]string{}
	search := func(record []byte, kind, name any) {
		for _, m := range pattern.FindAllSubmatch(record, -1) {
			if dir, by := string(m[1]), fmt.Sprint(kind, " ", name); len(seen[dir]) < maxUses && !slices.Contains(seen[dir], by) {
				seen[dir] = append(seen[dir], by)
				resp.Uses = append(resp.Uses, &api.ImageUse{Directory: dir, By: api.Text(by)})
			}
		}
	}
	return resp, s.search(ctx, search)
}

// search visits the records of all that runs an image, or can do so later.
func (s *Server) search(ctx context.Context, search func(record []byte, kind, name any)) error {
	if err := s.State.Sync(ctx); err != nil {
		return err
	}
	if err := s.State.Snapshot(func(v state.View) error { return searchState(v, search) }); err != nil {
		return err
	}
	for range 2 { // a job that is migrating can be missing from one round of answers
		jobs, err := s.Home.ImageJobs(ctx)
		if err != nil {
			return err
		}
		for _, j := range jobs {
			search(wire.MustMarshal(j.Local.Root), "job", uint64(j.ID))
		}
	}
	return nil
}

// searchState visits all that can start a job later.
func searchState(v state.View, search func(record []byte, kind, name any)) error {
	for _, kind := range []state.ObjectKind{state.ServiceObject, state.ScheduleObject} {
		objects, err := v.Objects(kind)
		if err != nil {
			return err
		}
		for _, o := range objects {
			search(o.Value, kind, o.Name)
		}
	}
	q, err := v.Queue()
	if err != nil {
		return err
	}
	for _, sub := range q.Submissions {
		launch, err := v.Launch(sub.ID)
		if err != nil && !errs.Has(err, errs.NotFound) {
			return err
		}
		search(launch, "job", uint64(sub.ID))
	}
	return v.Restartable(func(job uint64, launch []byte) { search(launch, "job", job) })
}
