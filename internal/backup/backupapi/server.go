// Package backupapi serves the Backups service of the control API. It connects package definitions to the daemon, and
// keeps the results of backups and verifications for health conditions, events and metrics. The commands move the data
// themselves.
package backupapi

import (
	"context"
	"io"
	"log/slog"
	"path"
	"time"

	"google.golang.org/grpc"

	"github.com/unum-os/unum/internal/auth/pki"
	"github.com/unum-os/unum/internal/backup/definitions"
	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/printable"
	"github.com/unum-os/unum/internal/cluster/events"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/cluster/stateclient"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/fs/client"
	"github.com/unum-os/unum/internal/fs/idmapfs"
	"github.com/unum-os/unum/internal/fs/inproc"
	"github.com/unum-os/unum/internal/fs/tx"
	"github.com/unum-os/unum/internal/job/ipam"
	"github.com/unum-os/unum/internal/member/access"
	"github.com/unum-os/unum/internal/member/catalog"
	"github.com/unum-os/unum/internal/member/owned"
	"github.com/unum-os/unum/internal/service/proxy"
	"github.com/unum-os/unum/internal/service/schedule"
	"github.com/unum-os/unum/internal/volume/volumes"
)

// Config holds the dependencies of a Server.
type Config struct {
	Self      ids.Node
	Cluster   string // its ID
	Mount     string
	Log       *slog.Logger
	Clock     clock.Clock
	Key       pki.Secret
	State     *stateclient.Client
	Catalog   *catalog.Catalog
	Callers   *access.Callers
	Users     owned.Users
	People    *idmapfs.Ledger
	Volumes   *volumes.Service
	Tx        *tx.Manager
	Tree      *client.Tree
	Files     *inproc.Tree
	Proxy     *proxy.Proxy
	Addresses *ipam.Allocator
	Schedules *schedule.Server
	Recorder  *events.Recorder
	// Recovering reports whether a recovery is unfinished.
	Recovering func() bool
}

// Server implements api.BackupsServer.
type Server struct {
	api.UnimplementedBackupsServer
	cfg Config
}

// New creates the Server.
func New(cfg Config) *Server { return &Server{cfg: cfg} }

// stepLimit bounds a read barrier or one change of the cluster state. It outlasts an election.
const stepLimit = 30 * time.Second

// admit brings the replica up to date, and refuses all but administrators.
func (s *Server) admit(ctx context.Context, what string) error {
	ctx, cancel := context.WithTimeout(ctx, stepLimit)
	defer cancel()
	if err := s.cfg.Catalog.Sync(ctx); err != nil {
		return stateclient.NoResponse(err)
	}
	return s.cfg.Callers.RequireAdmin(ctx, what)
}

// Export implements api.BackupsServer. It reads the definitions before it takes the snapshots, which therefore have
// the output of every job that the definitions no longer list.
func (s *Server) Export(req *api.ExportDefinitionsRequest, out grpc.ServerStreamingServer[api.ExportDefinitionsResponse]) error {
	ctx := out.Context()
	if err := s.admit(ctx, "export definitions"); err != nil {
		return err
	}
	paths := locator{s, map[ids.Inode]string{}}
	src := definitions.Source{Mount: s.cfg.Mount, Recovering: s.cfg.Recovering(), Path: func(dir ids.Inode) (string, error) { return paths.find(ctx, dir) }}
	if req.Secrets {
		if !api.Peer(ctx).Root() { // other administrators cannot read secrets in any other way
			return errs.E(errs.Permission, "", "", "only root may back up secrets and access keys").WithRemedy("repeat the command with sudo")
		}
		src.Key = &s.cfg.Key
		s.cfg.Log.Info("exporting secrets and access keys for a backup", "snapshot", req.Snapshot)
	}
	var doc *definitions.Document
	var info state.Info
	if err := s.cfg.State.Snapshot(func(v state.View) (err error) {
		if info, err = v.Info(); err == nil {
			src.View = v
			doc, err = definitions.Export(src)
		}
		return err
	}); err != nil {
		return err
	}
	doc.Taken = s.cfg.Clock.Wall().UnixNano()
	encoded, err := doc.Encode()
	if err != nil {
		return err
	}
	summary := &api.ExportSummary{ClusterId: s.cfg.Cluster, ClusterName: api.Text(info.Name), Volumes: listVolumes(doc, "/"), Omitted: doc.Omitted}
	send := func(taken []*api.Snapshot, without []uint64) error {
		if err := paths.unchanged(ctx); err != nil {
			return err
		}
		for i, x := range taken {
			summary.Volumes[i].Snapshot = x
		}
		summary.Without = without
		if _, err := api.ChunkWriter(func(b []byte) error { return out.Send(&api.ExportDefinitionsResponse{Data: b}) }).Write(encoded); err != nil {
			return err
		}
		return out.Send(&api.ExportDefinitionsResponse{Summary: summary})
	}
	if req.Snapshot == "" {
		return send(nil, nil)
	}
	var names []string
	for _, v := range doc.Volumes {
		names = append(names, v.Name)
	}
	return s.cfg.Volumes.SnapshotAll(ctx, s.cfg.Tx, names, req.Snapshot, send)
}

// locator remembers where it has found directories.
type locator struct {
	s     *Server
	found map[ids.Inode]string
}

func (l locator) find(ctx context.Context, dir ids.Inode) (string, error) {
	at, err := l.s.cfg.Tree.Path(ctx, dir, l.s.cfg.Catalog.MountEntry)
	if errs.Has(err, errs.NotFound) { // a concurrent move looks like a removal
		at, err = l.s.cfg.Tree.Path(ctx, dir, l.s.cfg.Catalog.MountEntry)
	}
	if err == nil {
		l.found[dir] = at
	}
	return at, err
}

func (l locator) unchanged(ctx context.Context) error {
	for dir, was := range l.found {
		if at, err := l.find(ctx, dir); err != nil {
			return errs.Wrap(err, "locate", printable.String(was))
		} else if at != was {
			return errs.E(errs.Busy, "", "", "the volume or share at %q was moved while the snapshots were taken", path.Join(l.s.cfg.Mount, was)).WithRemedy("repeat the command")
		}
	}
	return nil
}

func listVolumes(doc *definitions.Document, root string) (all []*api.BackupVolume) {
	for _, v := range doc.Volumes {
		all = append(all, &api.BackupVolume{Name: v.Name, Id: uint32(v.Settings.ID), Path: []byte(path.Join(root, v.Path))})
	}
	return all
}

// Import implements api.BackupsServer.
func (s *Server) Import(in grpc.ClientStreamingServer[api.ImportRequest, api.ImportResponse]) error {
	ctx := in.Context()
	first, err := in.Recv()
	if err != nil && err != io.EOF {
		return err
	}
	if err := s.admit(ctx, "restore cluster"); err != nil {
		return err
	}
	chunks := &api.ChunkReader{Rest: first.GetData(), Next: func() ([]byte, error) { m, err := in.Recv(); return m.GetData(), err }}
	encoded, err := io.ReadAll(io.LimitReader(chunks, api.MaxDefinitions+1))
	if err != nil {
		return err
	}
	doc, err := definitions.Decode(encoded)
	if err != nil {
		return err
	}
	r := definitions.Restore{Doc: doc, Self: s.cfg.Self, Mount: s.cfg.Mount, Now: s.cfg.Clock.Wall(), Key: s.cfg.Key, Site: site{&s.cfg},
		View: s.cfg.State.View(), AsCaller: s.bounded(s.cfg.Callers.Do), AsNode: s.bounded(s.cfg.State.Do)}
	resp := &api.ImportResponse{Volumes: listVolumes(doc, s.cfg.Mount), FilesDone: true}
	switch {
	case first.Check:
		resp.FilesDone, err = false, r.Check(ctx)
	case first.Finish:
		err = r.Finish(ctx)
	default:
		resp.FilesDone, err = r.Begin(ctx)
	}
	for _, note := range r.Notes { // an interrupted command does not show them
		s.cfg.Log.Info("the restored cluster differs from the original", "how", note)
	}
	if resp.Notes = r.Notes; err != nil {
		return err
	}
	return in.SendAndClose(resp)
}

// CheckReceived implements api.BackupsServer.
func (s *Server) CheckReceived(in grpc.ClientStreamingServer[api.CheckReceivedRequest, api.CompareResponse]) error {
	first, err := in.Recv()
	if err != nil {
		return err
	}
	outline := &api.ChunkReader{Rest: first.Data, Next: func() ([]byte, error) { m, err := in.Recv(); return m.GetData(), err }}
	resp, err := s.cfg.Volumes.Unexplained(in.Context(), first.Snapshots, s.cfg.People.Map().ToLocal, outline)
	if err != nil {
		return errs.Wrap(err, "check the received snapshot", "")
	}
	return in.SendAndClose(resp)
}

type proposer = func(context.Context, state.Command) (*state.Result, error)

// bounded gives each command a time limit, and waits until the local replica shows its result.
func (s *Server) bounded(do proposer) proposer {
	return func(ctx context.Context, c state.Command) (*state.Result, error) {
		ctx, cancel := context.WithTimeout(ctx, stepLimit)
		defer cancel()
		res, err := do(ctx, c)
		if err != nil {
			return nil, err
		}
		return res, s.cfg.State.Sync(ctx)
	}
}
