package node

import (
	"context"
	"net"
	"strings"

	"github.com/unum-os/unum/internal/auth/pki"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/vip"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/control/socket"
	"github.com/unum-os/unum/internal/gateway/console"
	"github.com/unum-os/unum/internal/gateway/console/history"
	"github.com/unum-os/unum/internal/gateway/console/users"
	"github.com/unum-os/unum/internal/gateway/sharefs"
	"github.com/unum-os/unum/internal/gateway/shares"
	"github.com/unum-os/unum/internal/member/datadir"
	"github.com/unum-os/unum/internal/member/datapolicy"
	"github.com/unum-os/unum/internal/member/health"
)

// openShares builds the parts that serve files to machines outside the cluster.
func openShares(s *serverParts) (feature, error) {
	cfg := s.cfg
	ca, err := pki.NewServerCA(s.keys().Secret, s.holder.Trust())
	if err != nil {
		return feature{}, err
	}
	host, _, _ := net.SplitHostPort(s.file.Addr())
	short, _, _ := strings.Cut(cfg.Hostname, ".")
	s.provided.tls = &pki.ServerCerts{CA: ca, Now: cfg.Clock.Wall, CertFile: cfg.Gateways.TLSCert, KeyFile: cfg.Gateways.TLSKey,
		Hosts: append([]string{cfg.Hostname, short, short + ".local", short + ".unum", s.id.String() + ".unum", host, "localhost"}, cfg.Gateways.TLSNames...)}
	s.provided.floating = vip.New(vip.Config{Self: s.id, State: s.state, RPC: s.ep, Restarts: s.job.restarts, Log: s.log("vip")})
	s.provided.shares = shares.New(shares.Config{
		Allows: func(name string, id uint64) func(ids.Volume) error {
			return s.dataPolicy().For(datapolicy.Share(name, id))
		},
		Self: s.id, Mount: cfg.Mount, Settings: cfg.Gateways, Secret: s.key, Certs: s.provided.tls, Log: s.log("shares"), Clock: cfg.Clock,
		RPC: s.ep, State: s.state, Catalog: s.catalog, Tracker: s.tracker, Callers: s.callers, Accounts: s.fs.accounts, People: s.fs.people,
		Sockets: &s.sockets, Tree: s.fs.tree, Files: s.mount.shared, Floating: s.provided.floating, Addresses: s.job.addresses,
	})
	return feature{stage: last, parts: []part{{"shares", s.provided.shares.Run}},
		checks: []health.Check{s.provided.shares.ReportHealth}, collectors: s.provided.shares.Collectors()}, nil
}

// openConsole builds the web console, and the history that it plots.
func openConsole(s *serverParts) (feature, error) {
	recorder := history.New(history.Config{
		FS: s.cfg.FS, Path: s.cfg.dir().Join(datadir.FileHistory), Clock: s.cfg.Clock, Log: s.log("history"),
		Loads: s.above.loads,
	})
	web := console.New(console.Config{
		Addr: s.cfg.ConsoleAddr, TLS: s.provided.tls.Config(),
		Self: s.id, Hostname: s.hostname,
		Cluster: s.file.Cluster, Mount: s.cfg.Mount, Build: s.cfg.Build, Program: "/proc/self/exe", Socket: s.cfg.Socket,
		Connect: func(cred socket.Cred) (*api.Client, error) {
			cred.Console = true
			return api.Over(func(ctx context.Context) (net.Conn, error) { return s.ctl.Pipe(ctx, cred) })
		},
		Users: users.Local{Self: s.id, State: s.state, Keys: s.keys(), People: s.fs.people, Accounts: s.fs.accounts},
		Files: s.mount.shared.Open(sharefs.Options{Root: sharefs.ID{Inode: ids.RootInode}, Snapshots: true,
			Allows: s.dataPolicy().For(datapolicy.Console)}),
		SignOn:  users.SignOn{Self: s.id, Service: s.provided.signOn, People: s.fs.people, Gate: s.gate},
		History: recorder, Clock: s.cfg.Clock, Log: s.log("console"),
	})
	s.provided.consoleLogin = web.Login
	return feature{parts: []part{{"history", recorder.Run}, {"console", web.Run}}}, nil
}
