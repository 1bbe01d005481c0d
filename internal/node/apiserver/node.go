package apiserver

import (
	"context"
	"errors"
	"runtime"
	"time"

	"google.golang.org/grpc"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/cluster/stateclient"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/control/socket"
	"github.com/unum-os/unum/internal/fs/client"
	"github.com/unum-os/unum/internal/fs/idmapfs"
	"github.com/unum-os/unum/internal/fs/lostfound"
	"github.com/unum-os/unum/internal/gateway/shares"
	"github.com/unum-os/unum/internal/job/dispatch"
	"github.com/unum-os/unum/internal/job/home"
	"github.com/unum-os/unum/internal/member/access"
	"github.com/unum-os/unum/internal/member/catalog"
	settings "github.com/unum-os/unum/internal/member/config"
	"github.com/unum-os/unum/internal/member/datadir"
	"github.com/unum-os/unum/internal/member/members"
	"github.com/unum-os/unum/internal/member/recovery"
	"github.com/unum-os/unum/internal/member/replicas"
	"github.com/unum-os/unum/internal/node/halt"
	"github.com/unum-os/unum/internal/node/leave"
	"github.com/unum-os/unum/internal/node/monitor"
	"github.com/unum-os/unum/internal/store/block"
	"github.com/unum-os/unum/internal/volume/fsck"
	"github.com/unum-os/unum/internal/volume/search"
	"github.com/unum-os/unum/internal/volume/usermount"
	"github.com/unum-os/unum/internal/volume/volumes"
)

// Config holds the dependencies of the services.
type Config struct {
	Self      ids.Node
	Role      state.Role
	Build     string
	Settings  []settings.Value
	Clock     clock.Clock
	File      *datadir.NodeFile
	State     *stateclient.Client
	Catalog   *catalog.Catalog
	Replicas  *replicas.Set
	Tracker   *members.Tracker
	Addresses *members.Addresses
	Logins    *access.Logins
	Callers   *access.Callers
	Recoverer *recovery.Recoverer
	Leaver    *leave.Leaver
	Halter    *halt.Halter
	Monitor   *monitor.Monitor
	HandOver  func() error // prepares the mount for the next daemon
	// ConsoleLogin returns a login URL for the caller, who has the IDs of local on this machine.
	ConsoleLogin func(ctx context.Context, local socket.Cred) (url string, expires time.Time, err error)

	UserMount *usermount.Service // nil unless this is a client node
	Lost      *lostfound.Store   // nil on a witness

	// These are nil unless this is a storage node.
	Blocks    *block.Client
	Files     *client.Tree
	People    *idmapfs.Ledger
	Accounts  *access.Accounts
	Volumes   *volumes.Service
	Checker   *fsck.Checker
	Search    *search.Service
	Home      *home.Home
	Scheduler *dispatch.Scheduler
	Balancer  *dispatch.Balancer
	Drainer   *dispatch.Drainer
	Shares    *shares.Service
}

// Register adds the services that the node's role provides.
func Register(s *api.Server, cfg Config) {
	api.RegisterNodeServer(s, NewNode(cfg))
	api.RegisterRecordServer(s, &stateAPI{cfg: cfg})
	api.RegisterUsersServer(s, &usersAPI{cfg: cfg})
	if cfg.Lost != nil {
		api.RegisterLostServer(s, NewLost(cfg))
	}
	if cfg.ConsoleLogin != nil {
		api.RegisterConsoleServer(s, &consoleAPI{cfg: cfg})
	}
	if cfg.Role == state.RoleStore {
		api.RegisterVolumesServer(s, volumesAPI{cfg.Volumes, cfg.Checker, cfg.Search})
		api.RegisterSharesServer(s, cfg.Shares)
	}
}

// volumesAPI is the service Volumes of the control API.
type volumesAPI struct {
	*volumes.Service
	checker *fsck.Checker
	search  *search.Service
}

func (a volumesAPI) Check(req *api.CheckRequest, s grpc.ServerStreamingServer[api.CheckResponse]) error {
	return a.checker.Check(req, s)
}

func (a volumesAPI) Find(req *api.FindRequest, s grpc.ServerStreamingServer[api.FindResponse]) error {
	return a.search.Find(req, s)
}

// NewNode returns the Node service.
func NewNode(cfg Config) api.NodeServer { return &nodeAPI{cfg: cfg} }

func (a *nodeAPI) Recover(ctx context.Context, req *api.RecoverRequest) (*api.RecoverResponse, error) {
	return a.cfg.Recoverer.Recover(ctx, req)
}

// shortage is Volumes.Shortage on a storage node. Other nodes do not know the sizes.
func (a *nodeAPI) shortage(ctx context.Context, but ids.Node) string {
	if a.cfg.Role != state.RoleStore {
		return ""
	}
	return a.cfg.Volumes.Shortage(ctx, but)
}

// nodeAPI is the service Node of the control API.
type nodeAPI struct {
	api.UnimplementedNodeServer
	cfg Config
}

func (a *nodeAPI) Status(ctx context.Context, req *api.StatusRequest) (*api.StatusResponse, error) {
	if req.GetLocal() {
		return &api.StatusResponse{Node: uint64(a.cfg.Self), Conditions: monitor.ToAPI(a.cfg.Monitor.Conditions())}, nil
	}
	return a.cfg.Monitor.Status(ctx), nil
}

func (a *nodeAPI) Healthy(context.Context, *api.HealthyRequest) (*api.HealthyResponse, error) {
	return &api.HealthyResponse{}, a.cfg.Monitor.Healthy()
}

func (a *nodeAPI) Version(context.Context, *api.VersionRequest) (*api.VersionResponse, error) {
	return &api.VersionResponse{Major: api.Major, Minor: api.Minor, Build: api.Text(a.cfg.Build), Go: runtime.Version()}, nil
}

func (a *nodeAPI) Config(context.Context, *api.ConfigRequest) (*api.ConfigResponse, error) {
	r := &api.ConfigResponse{}
	for _, v := range a.cfg.Settings {
		r.Settings = append(r.Settings, &api.Setting{Name: v.Name, Value: api.Text(v.Value), Source: api.Text(v.Source)})
	}
	return r, nil
}

func (a *nodeAPI) Meet(ctx context.Context, req *api.MeetRequest) (*api.MeetResponse, error) {
	addr, err := members.Complete(req.Addr, "")
	if err != nil {
		return nil, err
	}
	p, err := a.cfg.Addresses.Meet(ctx, addr)
	var e *errs.Error
	if errs.Has(err, errs.Unavailable) && errors.As(err, &e) {
		return nil, e.WithRemedy("check that unum is running there and that its TCP port is open, then repeat this command")
	} else if err != nil {
		return nil, err
	}
	if err := a.cfg.File.Update(func(d *datadir.Info) { d.Seeds = members.WithSeed(d.Seeds, addr) }); err != nil {
		return nil, err
	}
	return &api.MeetResponse{Node: uint64(p), Hostname: api.Text(a.cfg.Catalog.Hostname(p))}, nil
}

func (a *nodeAPI) HandOver(context.Context, *api.HandOverRequest) (*api.HandOverResponse, error) {
	return &api.HandOverResponse{}, a.cfg.HandOver()
}

func (a *nodeAPI) Resolve(_ context.Context, req *api.ResolveRequest) (*api.ResolveResponse, error) {
	r := &api.ResolveResponse{}
	for _, name := range req.Names {
		n, err := a.cfg.Catalog.ByName(name)
		if err != nil {
			return nil, err
		}
		r.Nodes = append(r.Nodes, uint64(n))
	}
	return r, nil
}

func (a *nodeAPI) Leave(req *api.LeaveRequest, s grpc.ServerStreamingServer[api.LeaveResponse]) error {
	// A node that is not active has begun to leave already. A contradicted node may count the others as absent, and
	// must hear Leave's reason instead of the advice to use --force.
	if !req.Force && a.cfg.Catalog.Known()[a.cfg.Self].State == state.Active && a.cfg.Replicas.Contradiction() == nil {
		if why := a.shortage(s.Context(), a.cfg.Self); why != "" { // it would fill their disks, and never end
			return errs.E(errs.NoSpace, "leave the cluster", a.cfg.Self.String(), "%s", why).
				WithRemedy("add a node first (unum token), or remove files and snapshots (unum df shows what uses the most space); unum leave --force tries anyway")
		}
	}
	var failed error
	err := a.cfg.Leaver.Leave(s.Context(), func(text string) {
		if err := s.Send(&api.LeaveResponse{Text: api.Text(text)}); err != nil && failed == nil {
			failed = err
		}
	})
	if err != nil {
		return err
	}
	return failed
}

func (a *nodeAPI) Remove(ctx context.Context, req *api.RemoveRequest) (*api.RemoveResponse, error) {
	tight := a.cfg.Catalog.KeepsFiles(ids.Node(req.Node))
	r := &api.RemoveResponse{}
	if volumes := a.cfg.Leaver.Endangered(ids.Node(req.Node)); volumes != "" {
		r.Loss = api.Text("the other running nodes may lack file content of " + volumes)
		if req.KeepContent && (req.Force || !a.cfg.Tracker.Alive(ids.Node(req.Node))) { // Remove has better advice for a live node
			return nil, errs.E(errs.Busy, "remove node", ids.Node(req.Node).String(), "%s", r.Loss).
				WithRemedy("start the node if you can. Otherwise sudo unum fsck names the files, and --force accepts their loss")
		}
		r.Loss += "; " + recovery.ExportHint
	}
	if err := a.cfg.Leaver.Remove(ctx, ids.Node(req.Node), req.Force); err != nil {
		return nil, err
	}
	if tight {
		r.Warning = a.shortage(ctx, 0)
	}
	return r, nil
}

func (a *nodeAPI) Digest(_ context.Context, req *api.DigestRequest) (*api.DigestResponse, error) {
	for _, g := range a.cfg.Replicas.All() {
		if uint64(g.ID()) == req.Group {
			i, sum, err := g.Digest()
			return &api.DigestResponse{Index: i, Sum: sum[:]}, err
		}
	}
	return nil, errs.E(errs.NotFound, "digest", "", "this node has no replica of group %d", req.Group)
}
