package access

import (
	"context"
	"errors"
	"io/fs"
	"log/slog"
	"slices"
	"sync/atomic"
	"time"

	"github.com/unum-os/unum/internal/auth/pki"
	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/rpc"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/cluster/stateclient"
	"github.com/unum-os/unum/internal/member/catalog"
	"github.com/unum-os/unum/internal/member/datadir"
	"github.com/unum-os/unum/internal/member/members"
	"github.com/unum-os/unum/internal/member/rekey"
)

// AuthorityConfig holds the dependencies of an Authority.
type AuthorityConfig struct {
	Self      ids.Node
	Role      state.Role
	VolumeKey [32]byte // given to storage nodes that join
	Log       *slog.Logger
	Clock     clock.Clock
	Dir       datadir.Dir
	File      *datadir.NodeFile
	Holder    *pki.Holder
	Keys      rekey.Keys
	RPC       *rpc.Endpoint
	State     *stateclient.Client
	Catalog   *catalog.Catalog
	Tracker   *members.Tracker
	Gate      *Gate
}

// Authority signs certificates and credentials, and keeps the CA key on exactly the storage voters of the
// cluster state. The key is not in that state, whose log reaches more nodes. The leader sends it to a node
// before making it a voter, and a former voter removes it after a while.
type Authority struct {
	cfg       AuthorityConfig
	providers Providers

	keyFile  keyFile
	keyless  atomic.Pointer[error] // see KeyError
	received atomic.Int64          // when this node was last sent the key, in Unix nanoseconds

	// Only Reconcile uses these.
	sent      map[ids.Node]uint64 // the term in which this leader sent the key
	lastVoter time.Time
}

// NewAuthority creates the Authority and registers its handlers.
func NewAuthority(cfg AuthorityConfig) *Authority {
	au := &Authority{cfg: cfg, sent: map[ids.Node]uint64{}, lastVoter: cfg.Tracker.Started}
	cfg.RPC.Handle(MethodSendKey, au.ServeSendKey)
	if cfg.Role == state.RoleStore {
		cfg.RPC.HandleJoin(au.ServeJoin)
		cfg.RPC.Handle(MethodJoin, au.serveForwardedJoin)
		cfg.RPC.Handle(MethodRenew, au.ServeRenew)
		cfg.RPC.Handle(MethodLogin, au.serveLogin)
		cfg.RPC.Handle(MethodRelogin, au.ServeRelogin)
		cfg.RPC.Handle(MethodFetchKey, au.ServeFetchKey)
	}
	return au
}

// KeyError returns why this voter cannot sign, or nil.
func (au *Authority) KeyError() error {
	if err := au.keyless.Load(); err != nil {
		return *err
	}
	return nil
}

// Signs reports whether this node has an intact copy of the key.
func (au *Authority) Signs() bool {
	_, err := au.load()
	return err == nil
}

const (
	MethodSendKey  = "node.entrust"   // entrustment -> nothing; leader to a (future) voter
	MethodFetchKey = "node.authority" // nothing -> entrustment; a voter that lost its file
)

// KeyMessage carries the certificate authority's key.
type KeyMessage struct {
	Key []byte `cbor:"1,keyasint"` // PEM
}

// KeepKeyFor is how long a former voter keeps the key. It exceeds the time between receiving the key and
// becoming a voter.
const KeepKeyFor = time.Minute

// load reads the key and checks it against the CA certificate.
func (au *Authority) load() (*pki.CA, error) {
	return au.keyFile.load(time.Now(), au.cfg.Dir.FS, au.cfg.Dir.Join(datadir.FileCAKey), au.cfg.Holder.Trust())
}

// CA returns the certificate authority. Class Unavailable means that this node has no usable copy of the key.
func (au *Authority) CA() (*pki.CA, error) {
	ca, err := au.load()
	switch {
	case err == nil:
		return ca, nil
	case errors.Is(err, fs.ErrNotExist):
		return nil, errs.E(errs.Unavailable, "sign", au.cfg.Self.String(), "this node does not hold the certificate authority's key: use a voter")
	}
	return nil, errs.E(errs.Unavailable, "sign", au.cfg.Self.String(), "this node's copy of the certificate authority's key is damaged: %s", errs.Line(err)).
		WithRemedy("use another voter; this node fetches the key again if another node has it")
}

// save stores the authority's key, if it is that of this cluster.
func (au *Authority) save(key []byte) error {
	if _, err := pki.ParseCA(au.cfg.Holder.Trust().CertPEM(), key); err != nil {
		return err
	}
	return disk.Replace(au.cfg.Dir.FS, au.cfg.Dir.Join(datadir.FileCAKey), key)
}

// SendKey gives the key to a node that is about to become a voter.
func (au *Authority) SendKey(ctx context.Context, to ids.Node) error {
	if to == au.cfg.Self {
		return nil
	}
	ca, err := au.CA()
	if err != nil {
		return err
	}
	_, err = au.cfg.RPC.Call(ctx, to, MethodSendKey, KeyMessage{ca.KeyPEM()}, nil, nil)
	return err
}

// ServeSendKey handles MethodSendKey.
func (au *Authority) ServeSendKey(_ context.Context, _ ids.Node, req, _ []byte) (any, []byte, error) {
	var q KeyMessage
	if err := wire.Unmarshal(req, &q); err != nil {
		return nil, nil, err
	}
	if au.cfg.Role != state.RoleStore {
		return nil, nil, errs.E(errs.Invalid, "store the certificate authority's key on", au.cfg.Self.String(), "it is a %s node", au.cfg.Role)
	}
	au.received.Store(time.Now().UnixNano()) // it is for a vote that is still to come
	return nil, nil, au.save(q.Key)
}

// ServeFetchKey handles MethodFetchKey.
func (au *Authority) ServeFetchKey(_ context.Context, from ids.Node, _, _ []byte) (any, []byte, error) {
	if m := au.cfg.Catalog.Known()[from]; m.Role != state.RoleStore || !slices.Contains(au.cfg.State.Group().Status().Voters, from) {
		return nil, nil, errs.E(errs.Unauthorized, "request the certificate authority's key", from.String(), "the node is not a voting storage node")
	}
	ca, err := au.CA()
	if err != nil {
		return nil, nil, err
	}
	return KeyMessage{ca.KeyPEM()}, nil, nil
}

// reconcileLimit bounds one look at who holds the authority's key, and its transfer.
const reconcileLimit = 5 * time.Second

// Reconcile takes one step towards the state in which exactly the storage voters hold the key. Calls must not
// overlap.
func (au *Authority) Reconcile(ctx context.Context) {
	if au.cfg.Role != state.RoleStore {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, reconcileLimit)
	defer cancel()
	st := au.cfg.State.Group().Status()
	_, err := au.load()
	if !slices.Contains(st.Voters, au.cfg.Self) {
		au.keyless.Store(nil)
		if !errors.Is(err, fs.ErrNotExist) {
			au.DropKey(ctx, time.Now(), &au.lastVoter, st.Voters)
		}
		return
	}
	au.lastVoter = time.Now()
	if err != nil {
		// Rewriting a key that others could read would hide the exposure from the operator.
		if !errs.Has(err, errs.Permission) {
			ferr := au.fetchKey(ctx, st.Voters)
			if ferr == nil {
				au.cfg.Log.Info("fetched the certificate authority's key", "because", errs.Line(err))
				au.keyless.Store(nil)
				return
			}
			err = errors.Join(err, ferr)
		}
		if ctx.Err() == nil {
			au.keyless.Store(&err)
			au.cfg.Log.Warn("this voter does not hold the certificate authority's key", "err", err)
		}
		return
	}
	au.keyless.Store(nil)
	if !au.cfg.State.Group().IsLeader() {
		clear(au.sent)
		return
	}
	for _, v := range st.Voters {
		if m := au.cfg.Catalog.Known()[v]; v == au.cfg.Self || m.Role != state.RoleStore || au.sent[v] == st.Term || !au.cfg.Tracker.Alive(v) {
			continue
		}
		if err := au.SendKey(ctx, v); err != nil {
			au.cfg.Log.Debug("cannot send the certificate authority's key to a voter yet", "member", v.String(), "err", err)
			continue
		}
		au.sent[v] = st.Term
	}
}

// DropKey removes the key from a node that has not been a voter since lastVoter, if that is long enough before
// now. A leaving node keeps the key until it deletes all its data. If no voter confirms a copy, the key stays
// and lastVoter is reset.
func (au *Authority) DropKey(ctx context.Context, now time.Time, lastVoter *time.Time, voters []ids.Node) {
	given := time.Unix(0, au.received.Load())
	if au.cfg.File.Info().Founding || now.Sub(*lastVoter) <= KeepKeyFor || now.Sub(given) <= KeepKeyFor ||
		au.cfg.Catalog.Known()[au.cfg.Self].State == state.Leaving {
		return
	}
	if !au.otherSigns(ctx, voters) {
		au.cfg.Log.Warn("keeping the certificate authority's key: no voter confirms that it has a copy")
		*lastVoter = time.Now()
		return
	}
	err := au.cfg.Dir.FS.Remove(au.cfg.Dir.Join(datadir.FileCAKey))
	if err == nil {
		err = disk.SyncDir(au.cfg.Dir.FS, au.cfg.Dir.Join(datadir.DirIdentity))
	}
	if err != nil {
		au.cfg.Log.Warn("cannot remove the certificate authority's key yet", "err", err)
	}
}

// otherSigns reports whether another voter says that it can sign.
func (au *Authority) otherSigns(ctx context.Context, voters []ids.Node) bool {
	for _, v := range voters {
		var s members.Report
		if v == au.cfg.Self || !au.cfg.Tracker.Alive(v) {
			continue
		}
		if _, err := au.cfg.RPC.Call(ctx, v, members.MethodReport, nil, nil, &s); err == nil && s.Signs {
			return true
		}
	}
	return false
}

// fetchKey requests the key from the other storage nodes, voters first. A former voter may still have it.
func (au *Authority) fetchKey(ctx context.Context, voters []ids.Node) error {
	ask := slices.Clone(voters)
	for _, p := range au.cfg.Catalog.Holders() {
		if !slices.Contains(ask, p) {
			ask = append(ask, p)
		}
	}
	err := error(errs.E(errs.Unavailable, "request the certificate authority's key", "", "no other storage node is alive"))
	for _, v := range ask {
		if v == au.cfg.Self || !au.cfg.Tracker.Alive(v) || au.cfg.Catalog.IsWitness(v) {
			continue
		}
		var r KeyMessage
		if _, err = au.cfg.RPC.Call(ctx, v, MethodFetchKey, nil, nil, &r); err == nil {
			return au.save(r.Key)
		}
	}
	return err
}
