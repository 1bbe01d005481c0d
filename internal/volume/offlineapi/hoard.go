package offlineapi

import (
	"context"
	"io"

	"google.golang.org/grpc"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/fs/offline"
	"github.com/unum-os/unum/internal/sys/procinfo"
)

// maxAncestors bounds the search for a watched process among a thread's ancestors.
const maxAncestors = 1000

// Keep implements api.OfflineServer.
func (s *Service) Keep(ctx context.Context, req *api.KeepRequest) (*api.OfflineResponse, error) {
	return s.change(ctx, func(t *offline.Tree) error { return t.Keep(ctx, []string{string(req.Path)}, req.Subtree) })
}

// Unkeep implements api.OfflineServer.
func (s *Service) Unkeep(ctx context.Context, req *api.UnkeepRequest) (*api.UnkeepResponse, error) {
	t, err := s.tree(ctx)
	if err != nil {
		return nil, err
	}
	removed, err := t.Unkeep(string(req.Path))
	return &api.UnkeepResponse{Removed: int64(removed)}, err
}

// Hoard implements api.OfflineServer.
func (s *Service) Hoard(req *api.HoardRequest, out grpc.ServerStreamingServer[api.KeptPath]) error {
	t, err := s.tree(out.Context())
	if err != nil {
		return err
	}
	kept, err := t.Hoard(out.Context(), req.Fetch)
	if err != nil {
		return err
	}
	for _, k := range kept {
		m := &api.KeptPath{Path: []byte(k.Path), Subtree: k.Subtree, Files: k.Files, Bytes: k.Bytes, Missing: k.Missing, MissingBytes: k.MissingBytes,
			Checked: k.Checked}
		for _, p := range k.Problems {
			m.Problems = append(m.Problems, &api.MissingPath{Path: []byte(p.Path), Reason: reason(p.Err)})
		}
		if err := out.Send(m); err != nil {
			return err
		}
	}
	return nil
}

// KeepOpened implements api.OfflineServer.
func (s *Service) KeepOpened(stream grpc.BidiStreamingServer[api.OfflineRequest, api.KeepOpenedResponse]) error {
	ctx := stream.Context()
	t, err := s.tree(ctx)
	if err != nil {
		return err
	}
	caller := api.LocalPeer(ctx).PID
	if caller <= 0 {
		return errs.E(errs.NotSupported, "watch a command", "", "the caller is outside the daemon's PID namespace")
	}
	stop := t.Watch(func(thread uint32) bool { return descends(int(thread), caller) })
	err = awaitClose(stream)
	seen := stop()
	if err != nil {
		return err
	}
	if s.cfg.Tree() != t {
		return errs.E(errs.Unavailable, "watch a command", "", "%s was unmounted meanwhile", s.cfg.Mount)
	}
	results := keepEach(ctx, t, seen.Paths)
	for _, name := range seen.Strict {
		results = append(results, &api.KeepOpenedResponse{StrictVolume: api.Text(name)})
	}
	if seen.Truncated {
		results = append(results, &api.KeepOpenedResponse{Problem: "the command opened too many files to record them all; keep their directories instead"})
	}
	for _, r := range results {
		if err := stream.Send(r); err != nil {
			return err
		}
	}
	return nil
}

// awaitClose tells the caller that recording has begun, and waits until it closes its side.
func awaitClose(stream grpc.BidiStreamingServer[api.OfflineRequest, api.KeepOpenedResponse]) error {
	if err := stream.Send(&api.KeepOpenedResponse{}); err != nil {
		return err
	}
	ended := make(chan error, 1)
	go func() { // Recv does not notice that the daemon stops, but ends when the handler returns
		var err error
		for err == nil {
			_, err = stream.Recv()
		}
		ended <- err
	}()
	select {
	case <-stream.Context().Done():
		return stream.Context().Err()
	case err := <-ended:
		if err == io.EOF {
			return nil
		}
		return err
	}
}

// keepEach keeps as many of the paths as it can. Keep syncs the disk and stops at the first failure, hence the halving.
func keepEach(ctx context.Context, t *offline.Tree, paths []string) (results []*api.KeepOpenedResponse) {
	switch err := t.Keep(ctx, paths, false); {
	case err == nil:
		for _, p := range paths {
			results = append(results, &api.KeepOpenedResponse{Path: []byte(p)})
		}
		return results
	case len(paths) <= 1 || ctx.Err() != nil || errs.Has(err, errs.TooLarge):
		return []*api.KeepOpenedResponse{{Problem: reason(err)}}
	}
	half := len(paths) / 2
	return append(keepEach(ctx, t, paths[:half]), keepEach(ctx, t, paths[half:])...)
}

// descends reports whether a thread belongs to a process or to one of its descendants. It avoids /proc/PID/stat, which
// blocks while an execve waits for the mount.
func descends(thread, process int) bool {
	for i := 0; i < maxAncestors && thread > 0; i++ {
		status := procinfo.StatusOf(thread)
		if status.Number("Tgid", 0) == process {
			return true
		}
		thread = status.Number("PPid", 0)
	}
	return false
}
