// Package upgrade is a daemon's part in an upgrade: it describes the installed program, decides whether that program
// can succeed the daemon, and serves the control API's Upgrades. Package roll coordinates the nodes.
//
// Invariants:
//   - A daemon restarts on request only into a program that runs, accepts its settings and can open its data directory.
//   - A daemon never hands its mount over to a program that is known to be unable to take it.
//   - Only server nodes can ask another node, and nobody can ask a client node.
//
// Locks: Service.probing is held while the installed program runs, so that users cannot start many at once.
package upgrade

import (
	"context"
	"log/slog"
	"os"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/clusterversion"
	"github.com/unum-os/unum/internal/cluster/rpc"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/member/finalize"
	"github.com/unum-os/unum/internal/sys/daemon"
)

// The methods between nodes.
const (
	methodInspect = "node.inspect" // nothing -> an api.DaemonInfo as the body
	methodRestart = "node.restart" // false, which release 0.5 decodes -> the refusal, or ""
)

// InspectLimit bounds the inspection of a daemon, which runs the installed program three times.
const InspectLimit = 4 * probeLimit

// Config holds the dependencies of a Service.
type Config struct {
	Self       ids.Node
	Role       state.Role
	Build      string // this daemon's version
	Exe        string // the file from which it was started
	Log        *slog.Logger
	RPC        *rpc.Endpoint
	Finalizer  *finalize.Finalizer
	Oldest     func() clusterversion.Version // the release that the data directory needs
	Conditions func() []*api.Condition
	HandOver   func() error // prepares the mount for a daemon that is certain to follow
	Restart    func() error // begins the restart; nil if nothing would start the next daemon
}

// Service implements the control API's Upgrades.
type Service struct {
	api.UnimplementedUpgradesServer
	cfg     Config
	started fileStamp // of Exe, at the daemon's start
	probing sync.Mutex
}

// New creates the Service and registers its handlers.
func New(cfg Config) *Service {
	s := &Service{cfg: cfg, started: stampOf(cfg.Exe)}
	if cfg.Role == state.RoleClient { // the cluster must not be able to stop a client's daemon
		return s
	}
	cfg.RPC.Handle(methodInspect, func(ctx context.Context, _ ids.Node, _, _ []byte) (any, []byte, error) {
		body, err := proto.Marshal(s.inspect(ctx))
		return nil, body, err
	})
	cfg.RPC.Handle(methodRestart, func(ctx context.Context, from ids.Node, _, _ []byte) (any, []byte, error) {
		return s.restart(ctx, from), nil, nil
	})
	return s
}

// Status implements the control API.
func (s *Service) Status(ctx context.Context, _ *api.UpgradeStatusRequest) (*api.UpgradeStatusResponse, error) {
	st := s.cfg.Finalizer.Status(ctx)
	r := &api.UpgradeStatusResponse{ClusterVersion: uint32(st.Version), Finalizing: st.Finalizing}
	for _, b := range st.Blockers {
		r.Blockers = append(r.Blockers, api.Text(b.String()))
	}
	return r, nil
}

// Finalize implements the control API.
func (s *Service) Finalize(ctx context.Context, _ *api.FinalizeRequest) (*api.FinalizeResponse, error) {
	return &api.FinalizeResponse{}, s.cfg.Finalizer.Finalize(ctx)
}

// Inspect implements the control API.
func (s *Service) Inspect(ctx context.Context, req *api.InspectDaemonRequest) (*api.DaemonInfo, error) {
	info := &api.DaemonInfo{}
	if s.isSelf(req.Node) {
		info = s.inspect(ctx)
	} else if body, err := s.call(ctx, req.Node, methodInspect, nil, nil); err != nil {
		return nil, err
	} else if err := proto.Unmarshal(body, info); err != nil {
		return nil, err
	}
	if api.LocalPeer(ctx).UID != 0 { // the flags can contain a key command
		info.StartCommand = ""
	}
	return info, nil
}

// Restart implements the control API.
func (s *Service) Restart(ctx context.Context, req *api.RestartDaemonRequest) (*api.RestartDaemonResponse, error) {
	if s.isSelf(req.Node) {
		return &api.RestartDaemonResponse{Refusal: s.restart(ctx, s.cfg.Self)}, nil
	}
	var refusal string
	_, err := s.call(ctx, req.Node, methodRestart, false, &refusal)
	return &api.RestartDaemonResponse{Refusal: api.Text(refusal)}, err
}

func (s *Service) isSelf(node uint64) bool { return node == 0 || ids.Node(node) == s.cfg.Self }

func (s *Service) call(ctx context.Context, node uint64, method string, req, resp any) ([]byte, error) {
	if s.cfg.Role != state.RoleStore {
		return nil, errs.E(errs.Permission, "", "", "only a server node can ask other nodes")
	}
	ctx, cancel := context.WithTimeout(ctx, InspectLimit)
	defer cancel()
	return s.cfg.RPC.Call(ctx, ids.Node(node), method, req, nil, resp)
}

func (s *Service) inspect(ctx context.Context) *api.DaemonInfo {
	s.probing.Lock()
	defer s.probing.Unlock()
	info := Describe(ctx, daemon.LaunchOf(os.Getpid()), s.cfg.Exe, s.cfg.Build, s.cfg.Oldest())
	info.Current = info.Current && stampOf(info.Program) == s.started
	info.Conditions = s.cfg.Conditions()
	if s.cfg.Restart == nil || s.cfg.Role == state.RoleClient {
		info.Obstacle = "this daemon cannot restart itself"
	}
	return info
}

// restart begins this daemon's restart, or returns why it does not.
func (s *Service) restart(ctx context.Context, asker ids.Node) (refusal string) {
	info := s.inspect(ctx)
	if info.Obstacle != "" {
		return info.Obstacle
	}
	var err error
	if s.cfg.Role == state.RoleStore {
		err = s.cfg.HandOver() // a daemon that is already ending can only unmount if this fails
	}
	if err == nil {
		s.cfg.Log.Info("restarting into the installed program", "program", info.Program, "version", info.Installed, "asked_by", asker.String())
		err = s.cfg.Restart()
	}
	if err != nil {
		return api.Text(errs.Line(err))
	}
	return ""
}

// successorLimit bounds CheckSuccessor. It is well below the time after which systemd kills a stopping daemon.
const successorLimit = 40 * time.Second

// CheckSuccessor returns an error if the installed program could not take the mount over. The writes that a hand-over
// leaves in the mount's memory would then be lost, so the daemon must unmount instead, or keep running.
//
// A missing or broken program is no error: the mount then waits until the administrator has installed a good one.
func (s *Service) CheckSuccessor() error {
	ctx, cancel := context.WithTimeout(context.Background(), successorLimit)
	defer cancel()
	program := daemon.LaunchOf(os.Getpid()).Program(ctx, s.cfg.Exe)
	if stampOf(program) == s.started {
		return nil
	}
	installed, err := installedVersion(ctx, program)
	switch release := ReleaseOf(installed); {
	case errs.Has(err, errs.Timeout):
	case s.cfg.Role == state.RoleClient && release != 0 && release < clusterversion.Release06:
		err = errs.E(errs.NotSupported, "", "", "the installed version %s cannot take over the mount of a client node", installed)
	case release == 0 || release >= s.cfg.Oldest():
		return nil
	default:
		err = CheckVersions(s.cfg.Build, installed, s.cfg.Oldest())
	}
	if err != nil { // not NotSupported, for which unum down prints a text of its own
		return errs.E(errs.Unavailable, "hand over to", program, "%s", errs.Line(err)).
			WithRemedy("install version %s again; or unum down --drain, then unum up -d: jobs move or end, and other programs that use /unum get errors", s.cfg.Build)
	}
	return nil
}
