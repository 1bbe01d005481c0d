package jobnet

import (
	"cmp"
	"context"
	"log/slog"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/sys/fdstore"
	"github.com/unum-os/unum/internal/sys/netns"
)

// tendEvery is how often changes of the node's interfaces, addresses and firewall are followed.
const tendEvery = time.Second

// Config is what NewHost needs.
type Config struct {
	Subnet     netip.Prefix // zero: jobstate.DefaultSubnet
	ResolvConf string       // "": /etc/resolv.conf
	Log        *slog.Logger
}

// Host is the node's side of its jobs' networks.
type Host struct {
	cfg     Config
	wake    chan struct{}
	peers   Peers
	names   Names
	sockets *fdstore.Store

	mu       sync.Mutex // guards what follows, and is held while the node's rules change
	networks map[*Network]bool
	routing  bool // the node may have rules for private networks
}

// NewHost returns a Host. It changes nothing until a job needs it.
func NewHost(cfg Config) *Host {
	cfg.Subnet, cfg.ResolvConf = cmp.Or(cfg.Subnet, jobstate.DefaultSubnet), cmp.Or(cfg.ResolvConf, "/etc/resolv.conf")
	return &Host{cfg: cfg, wake: make(chan struct{}, 1), networks: map[*Network]bool{}, routing: hasRouting()}
}

// Serve names what connects the members of applications. It must precede the first network. sockets keeps the
// jobs' DNS queries waiting while the daemon restarts, and may be nil.
func (h *Host) Serve(peers Peers, names Names, sockets *fdstore.Store) {
	h.peers, h.names, h.sockets = peers, names, sockets
}

// gateway stands for the node inside private networks. No interface has that address.
func (h *Host) gateway() netip.Addr { return h.cfg.Subnet.Addr().Next() }

// Run maintains the networks until ctx ends, and removes the node's rules when no network needs them.
func (h *Host) Run(ctx context.Context) {
	var last string
	for {
		final := ctx.Err() != nil
		busy, err := h.tend()
		if err == nil {
			last = ""
		} else if err.Error() != last {
			last = err.Error()
			h.cfg.Log.Warn("cannot maintain job networks", "err", err)
		}
		if final {
			return
		}
		var tick <-chan time.Time
		if busy {
			tick = time.After(tendEvery)
		}
		select {
		case <-tick:
		case <-h.wake:
		case <-ctx.Done():
		}
	}
}

func (h *Host) tend() (busy bool, err error) {
	h.mu.Lock()
	if h.routing {
		h.routing, err = syncRouting()
	}
	networks, routing := slices.Collect(maps.Keys(h.networks)), h.routing
	h.mu.Unlock()
	for _, n := range networks {
		err = cmp.Or(err, n.tend())
	}
	return routing || len(networks) > 0, err
}

// Create connects the empty namespace of a process. A LAN network needs its address, and passes nothing until Open.
func (h *Host) Create(job ids.Job, pid int, spec jobstate.Network) (*Network, error) {
	ns, err := netns.Of(pid)
	if err != nil {
		return nil, errs.Wrap(err, "create the job's network", "")
	}
	n := &Network{host: h, ns: ns, spec: spec, job: job}
	switch err = prepareNamespace(ns); {
	case err != nil:
	case spec.Mode == jobstate.PrivateNetwork:
		err = n.connectPrivate()
	case spec.Mode == jobstate.LANNetwork:
		err = n.connectLAN()
	default:
		err = errs.E(errs.NotSupported, "", "", "unknown mode %d", spec.Mode)
	}
	if err == nil {
		err = n.attach()
	}
	if h.track(n, true); err != nil {
		n.Remove()
		return nil, errs.Wrap(err, "create the job's network", "")
	}
	return n, nil
}

// Recover returns a network that an earlier daemon has created, given its Spec. The gate stays as it is until Open.
func (h *Host) Recover(job ids.Job, pid int, spec jobstate.Network) (*Network, error) {
	ns, err := netns.Of(pid)
	if err != nil {
		return nil, errs.Wrap(err, "recover the job's network", "")
	}
	n := &Network{host: h, ns: ns, spec: spec, job: job}
	if n.addr, err = netip.ParseAddr(spec.Address); err == nil {
		err = n.attach()
	}
	if err != nil {
		n.Close()
		return nil, errs.Wrap(err, "recover the job's network", "")
	}
	h.track(n, true)
	return n, nil
}

func (h *Host) track(n *Network, exists bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.networks[n] = true; !exists {
		delete(h.networks, n)
	}
	select {
	case h.wake <- struct{}{}:
	default:
	}
}
