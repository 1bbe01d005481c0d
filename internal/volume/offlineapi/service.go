// Package offlineapi implements the control API's service Offline on a client node's offline.Tree, and reports that
// Tree's state to the rest of the node. It keeps no state, and never uses the mount.
package offlineapi

import (
	"bufio"
	"context"
	"io"
	"slices"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/fs/offline"
)

// chunkSize is the most content that one message carries.
const chunkSize = 64 << 10

// Config holds the dependencies of a Service.
type Config struct {
	Mount string
	// Tree returns nil while nobody is logged in. It is nil itself on a node that is not a client.
	Tree func() *offline.Tree
	// Owns reports whether the mount belongs to a local account.
	Owns func(uid uint32) bool
}

// Service implements api.OfflineServer.
type Service struct {
	api.UnimplementedOfflineServer
	cfg Config
}

// New creates the Service.
func New(cfg Config) *Service { return &Service{cfg: cfg} }

// tree returns the Tree if the caller may use it.
func (s *Service) tree(ctx context.Context) (*offline.Tree, error) {
	if s.cfg.Tree == nil {
		return nil, errs.E(errs.NotSupported, "", "", "only client nodes work offline, and this node is not one").
			WithRemedy("run the command on a machine that joined with unum join --client")
	}
	t, caller := s.cfg.Tree(), api.LocalPeer(ctx)
	if t == nil {
		return nil, errs.E(errs.Unavailable, "", "", "%s is not mounted for any user", s.cfg.Mount).
			WithRemedy("unum login; if you are logged in, unum status")
	}
	if !caller.Root() && (!s.cfg.Owns(caller.UID) || s.cfg.Tree() != t) { // the owner may just have changed
		return nil, errs.E(errs.Permission, "", "", "%s belongs to another account on this machine", s.cfg.Mount)
	}
	return t, nil
}

// change runs a method that has no result.
func (s *Service) change(ctx context.Context, f func(*offline.Tree) error) (*api.OfflineResponse, error) {
	t, err := s.tree(ctx)
	if err != nil {
		return nil, err
	}
	return &api.OfflineResponse{}, f(t)
}

func reason(err error) string {
	if err == nil {
		return ""
	}
	return api.Text(err.Error())
}

// Volumes implements api.OfflineServer.
func (s *Service) Volumes(ctx context.Context, _ *api.OfflineRequest) (*api.OfflineVolumesResponse, error) {
	t, err := s.tree(ctx)
	if err != nil {
		return nil, err
	}
	r := &api.OfflineVolumesResponse{Mount: []byte(s.cfg.Mount)}
	for _, v := range t.Status() {
		r.Volumes = append(r.Volumes, &api.OfflineVolume{Id: uint32(v.Volume), Name: api.Text(v.Name), Path: []byte(v.Path), State: string(v.State),
			Changes: int64(v.Changes), Bytes: v.Bytes, Conflicts: int64(v.Conflicts), Problem: reason(v.Problem), FormerName: api.Text(v.FormerName)})
	}
	for _, err := range t.Damage() {
		r.Damage = append(r.Damage, reason(err))
	}
	return r, nil
}

// Changes implements api.OfflineServer.
func (s *Service) Changes(_ *api.OfflineRequest, out grpc.ServerStreamingServer[api.OfflineChange]) error {
	t, err := s.tree(out.Context())
	if err != nil {
		return err
	}
	for _, c := range t.Changes() {
		err := out.Send(&api.OfflineChange{Action: string(c.Action), Path: []byte(c.Path), From: []byte(c.From), Bytes: c.Bytes, Refused: reason(c.Refused)})
		if err != nil {
			return err
		}
	}
	return nil
}

// Sync implements api.OfflineServer.
func (s *Service) Sync(ctx context.Context, _ *api.OfflineRequest) (*api.OfflineResponse, error) {
	return s.change(ctx, func(t *offline.Tree) error { return t.Sync(ctx) })
}

// Discard implements api.OfflineServer.
func (s *Service) Discard(ctx context.Context, req *api.DiscardRequest) (*api.OfflineResponse, error) {
	return s.change(ctx, func(t *offline.Tree) error {
		if req.Volume == nil {
			return errs.E(errs.Invalid, "discard changes", "", "the request names no volume")
		}
		return t.Discard(ids.Volume(*req.Volume))
	})
}

// Conflicts implements api.OfflineServer.
func (s *Service) Conflicts(_ *api.OfflineRequest, out grpc.ServerStreamingServer[api.Conflict]) error {
	t, err := s.tree(out.Context())
	if err != nil {
		return err
	}
	for _, c := range t.Conflicts() {
		err := out.Send(&api.Conflict{Volume: uint32(c.Volume), Id: c.ID, Kind: string(c.Kind), Path: []byte(c.Path), Copy: []byte(c.Copy),
			Suffixes: c.Suffixes, Detail: api.Text(c.Detail), Time: timestamppb.New(c.Time), HasBase: c.HasBase})
		if err != nil {
			return err
		}
	}
	return nil
}

// Resolved implements api.OfflineServer.
func (s *Service) Resolved(ctx context.Context, req *api.ConflictRequest) (*api.OfflineResponse, error) {
	return s.change(ctx, func(t *offline.Tree) error { return t.Resolved(ids.Volume(req.Volume), req.Id) })
}

// Base implements api.OfflineServer.
func (s *Service) Base(req *api.ConflictRequest, out grpc.ServerStreamingServer[api.OfflineData]) error {
	return s.send(out, func(t *offline.Tree, w io.Writer) error { return t.WriteBase(ids.Volume(req.Volume), req.Id, w) })
}

// Export implements api.OfflineServer.
func (s *Service) Export(_ *api.OfflineRequest, out grpc.ServerStreamingServer[api.OfflineData]) error {
	return s.send(out, (*offline.Tree).Export)
}

func (s *Service) send(out grpc.ServerStreamingServer[api.OfflineData], write func(*offline.Tree, io.Writer) error) error {
	t, err := s.tree(out.Context())
	if err != nil {
		return err
	}
	w := bufio.NewWriterSize(dataWriter(out.Send), chunkSize)
	if err := write(t, w); err != nil {
		return err
	}
	return w.Flush()
}

type dataWriter func(*api.OfflineData) error

func (send dataWriter) Write(p []byte) (n int, err error) {
	for chunk := range slices.Chunk(p, chunkSize) {
		if err := send(&api.OfflineData{Data: slices.Clone(chunk)}); err != nil {
			return n, err
		}
		n += len(chunk)
	}
	return n, nil
}
