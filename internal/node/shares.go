package node

import (
	"net"
	"strings"

	"github.com/unum-os/unum/internal/auth/pki"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/vip"
	"github.com/unum-os/unum/internal/gateway/shares"
	"github.com/unum-os/unum/internal/member/datapolicy"
)

// openShares builds the parts that serve files to machines outside the cluster, after openMount.
func (n *Node) openShares(*cleanup) error {
	cfg, f := n.cfg, &n.fs
	ca, err := pki.NewServerCA(n.keys().Secret, n.holder.Trust())
	if err != nil {
		return err
	}
	host, _, _ := net.SplitHostPort(n.file.Addr())
	short, _, _ := strings.Cut(cfg.Hostname, ".")
	n.tls = &pki.ServerCerts{CA: ca, Now: cfg.Clock.Wall, CertFile: cfg.Gateways.TLSCert, KeyFile: cfg.Gateways.TLSKey,
		Hosts: append([]string{cfg.Hostname, short, short + ".local", short + ".unum", n.id.String() + ".unum", host, "localhost"}, cfg.Gateways.TLSNames...)}
	n.svc.floating = vip.New(vip.Config{Self: n.id, State: n.state, RPC: n.ep, Log: n.part("vip")})
	n.shares = shares.New(shares.Config{
		Allows: func(name string, id uint64) func(ids.Volume) error {
			return n.dataPolicy().For(datapolicy.Share(name, id))
		},
		Self: n.id, Mount: cfg.Mount, Settings: cfg.Gateways, Secret: f.key, Certs: n.tls, Log: n.part("shares"), Clock: cfg.Clock,
		RPC: n.ep, State: n.state, Catalog: n.catalog, Tracker: n.tracker, Callers: n.callers, Accounts: f.accounts, People: f.people,
		Tree: f.tree, Files: f.shared, Floating: n.svc.floating, Addresses: n.job.addresses,
	})
	return nil
}
