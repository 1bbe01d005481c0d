package node

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/auth/pki"
	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/clusterversion"
	"github.com/unum-os/unum/internal/cluster/rpc"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/member/access"
	"github.com/unum-os/unum/internal/member/datadir"
	"github.com/unum-os/unum/internal/member/members"
)

// Found makes this machine the first node of a new cluster. Until it returns nil
// there is no node in cfg.Dir, and it can be called again. Where one was that has
// left, it is refused with ErrLeft.
func Found(cfg Config) (err error) {
	if err := cfg.ready(); err != nil {
		return err
	}
	if was, err := cfg.dir().Has(datadir.FileNode); err != nil {
		return err
	} else if was {
		return errs.E(errs.Exists, "create a cluster in", cfg.Dir, "the directory already holds a node")
	}
	if kept, err := cfg.dir().Has(datadir.DirKept); err != nil {
		return err
	} else if kept {
		return errs.E(errs.Exists, "create a cluster in", cfg.dir().Join(datadir.DirKept), "these blocks belong to a node of an existing cluster").
			WithRemedy("unum join ADDR TOKEN, or move them away")
	}
	addr, err := cfg.address("")
	if err != nil {
		return err
	}
	lock, err := cfg.dir().Prepare()
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, lock.Close()) }()
	if left, err := cfg.dir().Has(datadir.FileHasLeft); err != nil {
		return err
	} else if left {
		return errs.E(errs.Stale, "create a cluster in", cfg.Dir, "%w", ErrLeft).
			WithRemedy("unum join ADDR TOKEN; or, to create a new cluster on this machine: rm %s, then unum up", cfg.dir().Join(datadir.FileHasLeft))
	}
	var id [16]byte
	var key [32]byte
	rand.Read(id[:])
	rand.Read(key[:])
	cluster := hex.EncodeToString(id[:])
	ca, err := pki.NewCAAt(cluster, cfg.Clock.Wall())
	if err != nil {
		return err
	}
	nodeKey, csr, err := pki.NewRequest()
	if err != nil {
		return err
	}
	cert, err := ca.Sign(csr, 1, pki.RoleStore, cfg.Clock.Wall())
	if err != nil {
		return err
	}
	for _, f := range []struct {
		name string
		data []byte
	}{{datadir.FileCA, ca.CertPEM()}, {datadir.FileCAKey, ca.KeyPEM()}, {datadir.FileKey, nodeKey}, {datadir.FileCSR, csr}, {datadir.FileCert, cert}, {datadir.FileVolumeKey, datadir.EncodeKey(key)}} {
		if err := disk.Replace(cfg.FS, cfg.dir().Join(f.name), f.data); err != nil {
			return err
		}
	}
	host, err := cfg.dir().OfflineHost(1, false)
	if err != nil {
		return err
	}
	for _, g := range []ids.Group{ids.RecordGroup, ids.RootGroup} {
		if err := host.Bootstrap(g, []ids.Node{1}); err != nil {
			host.Close()
			return err
		}
	}
	if err := host.Close(); err != nil {
		return err
	}
	return cfg.dir().SaveInfo(datadir.Info{Version: datadir.Version, Cluster: cluster, Node: 1, Role: state.RoleStore, Addr: addr, AddrFound: cfg.findsAddr(), Founding: true})
}

// Join makes this machine a node of the cluster whose node listens at addr. It
// can be repeated until it returns nil, and after that, when it has nothing left
// to do; a token is used up once. A cluster that refuses it (class Unauthorized)
// leaves cfg.Dir as it was.
func Join(ctx context.Context, cfg Config, addr, token string) (err error) {
	tok, err := pki.ParseToken(token)
	if err != nil {
		return err
	}
	if err := cfg.ready(); err != nil {
		return err
	}
	there, err := disk.Exists(cfg.FS, cfg.Dir)
	if err != nil {
		return errs.Wrap(err, "join", cfg.Dir)
	}
	if cfg.Repair && there {
		if err := cfg.dir().Repair(tok.Authority); err != nil {
			return err
		}
	}
	if is, err := Joined(cfg, token); err != nil || is {
		return err
	}
	to, err := members.Complete(addr, "")
	if err != nil {
		return err
	}
	self, err := cfg.address(to)
	if err != nil {
		return err
	}
	lock, err := cfg.dir().Prepare()
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, lock.Close()) }()
	// The key is kept before the token is spent: asked again with the same key,
	// the cluster gives the same node.
	key, kerr := pki.Load(cfg.FS, cfg.dir().Join(datadir.FileKey))
	csr, cerr := pki.Load(cfg.FS, cfg.dir().Join(datadir.FileCSR))
	if kerr != nil || cerr != nil {
		defer func() {
			if errs.Has(err, errs.Unauthorized) {
				err = errors.Join(err, cfg.dir().Withdraw(!there))
			}
		}()
		if key, csr, err = pki.NewRequest(); err != nil {
			return err
		}
		if err := disk.Replace(cfg.FS, cfg.dir().Join(datadir.FileKey), key); err != nil {
			return err
		}
		if err := disk.Replace(cfg.FS, cfg.dir().Join(datadir.FileCSR), csr); err != nil {
			return err
		}
	}
	q := access.JoinRequest{Secret: tok.Secret, CSR: csr, Hostname: cfg.Hostname, Addr: self, Role: cfg.Role, Labels: cfg.Labels, Newest: clusterversion.Newest}
	b, trust, err := rpc.JoinAt(ctx, cfg.Network, cfg.Clock, to, tok, wire.MustMarshal(q))
	if errs.Has(err, errs.Unauthorized) {
		return &errs.Error{Op: "join", Subject: addr, Class: errs.Unauthorized, Err: err, Remedy: "unum token on a machine of that cluster, to get a new token"}
	}
	if err != nil {
		return err
	}
	var r access.JoinReply
	if err := wire.Unmarshal(b, &r); err != nil {
		return err
	}
	if r.Version < clusterversion.Oldest {
		return errs.E(errs.NotSupported, "join", addr, "the cluster is older than a finalized %v, which this release needs", clusterversion.Oldest).
			WithRemedy("there: sudo unum remove %v; then upgrade the cluster, or join with its release", r.Node)
	}
	if _, err := pki.NewHolder(trust, r.Cert, key); err != nil {
		return errs.Wrap(err, "join", addr)
	}
	type file struct {
		name string
		data []byte
	}
	files := []file{{datadir.FileCA, trust.CertPEM()}, {datadir.FileCert, r.Cert}}
	if r.Role == state.RoleStore {
		key, err := datadir.DecodeKey(r.VolumeKey)
		if err != nil {
			return errs.Wrap(err, "join", addr)
		}
		files = append(files, file{datadir.FileVolumeKey, datadir.EncodeKey(key)})
	}
	for _, f := range files {
		if err := disk.Replace(cfg.FS, cfg.dir().Join(f.name), f.data); err != nil {
			return err
		}
	}
	if r.Role != state.RoleClient {
		if err := joinGroups(cfg, r.Node, r.Role == state.RoleWitness); err != nil {
			return err
		}
	}
	d := datadir.Info{Version: datadir.ClientFormat, Cluster: trust.Cluster(), Node: r.Node, Role: r.Role, Addr: self, AddrFound: cfg.findsAddr(), Seeds: []string{to}, Peers: map[string]string{}}
	if r.Role != state.RoleClient {
		d.Version = datadir.FormatFor(r.Version)
	}
	for n, a := range r.Peers {
		d.Peers[n.String()] = a
	}
	if err := cfg.dir().SaveInfo(d); err != nil {
		return err
	}
	return errs.Wrap(cfg.FS.RemoveAll(cfg.dir().Join(datadir.FileHasLeft)), "join", cfg.Dir)
}

// joinGroups makes the empty replicas of a node that is to have some.
func joinGroups(cfg Config, self ids.Node, witness bool) error {
	host, err := cfg.dir().OfflineHost(self, witness)
	if err != nil {
		return err
	}
	for _, g := range []ids.Group{ids.RecordGroup, ids.RootGroup} {
		if err := host.Join(g); err != nil {
			host.Close()
			return err
		}
	}
	return host.Close()
}

// finishFounding initializes the cluster state, once this node leads its group.
func (m *memberParts) finishFounding(ctx context.Context) error {
	csr, err := pki.Load(m.cfg.FS, m.cfg.dir().Join(datadir.FileCSR))
	if err != nil {
		return err
	}
	pub, err := pki.RequestKey(csr)
	if err != nil {
		return err
	}
	id, err := hex.DecodeString(m.file.Cluster)
	if err != nil || len(id) != 16 {
		return errs.E(errs.Corrupt, "create a cluster from", m.cfg.dir().Join(datadir.FileNode), "invalid cluster ID %q", m.file.Cluster)
	}
	init := state.Init{Name: "unum", CACert: m.holder.Trust().CertPEM(),
		Hostname: m.cfg.Hostname, Addr: m.file.Addr(), Labels: m.cfg.Labels, Key: sha256.Sum256(pub), Now: m.cfg.Clock.Wall().UnixNano()}
	copy(init.ClusterID[:], id)
	if _, err := m.state.Do(ctx, state.Command{Init: &init}); err != nil && !errs.Has(err, errs.Exists) {
		return err
	}
	return m.file.Update(func(d *datadir.Info) { d.Founding = false })
}

// Joined reports whether the node in cfg.Dir is of the token's cluster. One of another
// cluster is an error of class Exists.
func Joined(cfg Config, token string) (bool, error) {
	tok, err := pki.ParseToken(token)
	if err != nil {
		return false, err
	}
	if err := cfg.ready(); err != nil {
		return false, err
	}
	if was, err := cfg.dir().Has(datadir.FileNode); err != nil || !was {
		return false, err
	}
	ca, err := pki.Load(cfg.FS, cfg.dir().Join(datadir.FileCA))
	if err != nil {
		return false, errs.Wrap(err, "join", cfg.Dir)
	}
	if trust, err := pki.ParseTrust(ca); err == nil && trust.Fingerprint() == tok.Authority {
		return true, nil
	}
	return false, errs.E(errs.Exists, "join", cfg.Dir, "there is a node of another cluster already").
		WithRemedy("if it was that cluster's only node and none of its files is needed: sudo rm -r %s, then join again; otherwise sudo unum up -d, to continue as that node", cfg.Dir)
}

// findCluster joins the gossip, completes the creation of the cluster, and then joins the members that only the cluster
// state names. Meanwhile it tries the seed addresses.
func (m *memberParts) findCluster(ctx context.Context) error {
	if m.gossip != nil {
		if err := m.gossip.Join(ctx); err != nil && ctx.Err() == nil {
			m.cfg.Log.Warn("no other node answers yet", "err", err)
		}
	}
	var doors sync.WaitGroup
	defer doors.Wait()
	doors.Go(func() { m.addrs.TrySeeds(ctx) }) // what follows waits for voters that may be found only there
	for m.file.Info().Founding && ctx.Err() == nil {
		if err := m.finishFounding(ctx); err != nil && ctx.Err() == nil {
			m.cfg.Log.Warn("cannot initialize the cluster state yet", "err", err)
			clock.Sleep(ctx, 100*time.Millisecond)
		}
	}
	// After a crash, the latest member may be only in the log. It has not missed this node, so it does not look for it.
	if m.file.Role == state.RoleStore {
		if err := m.state.Sync(ctx); err == nil && m.catalog.Refresh() == nil {
			m.gossip.Join(ctx) // who does not answer is tried again
		}
	}
	return nil
}
